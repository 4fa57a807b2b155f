// Who holds each lock, and who waits for it.

import type { VNode } from "preact";
import { type Api, named, statusOf, url } from "../api/http";
import { leaseOf } from "../api/keys";
import { useQuery } from "../api/query";
import { granted, may } from "../api/session";
import { type Bytes, fromPercent, nameOf, showKey, visible } from "../bytes";
import { count, duration, millis } from "../format";
import { confirm } from "../parts/Confirm";
import { Button, CopyCurl, Empty, More, Pending } from "../parts/controls";
import { Icon } from "../parts/Icon";

const REFRESH_MS = 1000;

const listPath = (prefix: Bytes): string => url("/v1/locks", { prefix, waiting: true });

/** `place` is that in the queue, or 0 for the holder. */
function Claim({
  name,
  claim,
  place,
  age,
}: {
  name: Bytes;
  claim: Api["LockWaiter"];
  place: number;
  age?: string | null;
}): VNode {
  const [owner, action] = [visible(claim.owner) || "An unnamed client", place ? "Remove" : "Release"];
  const effect = place
    ? "loses its place in the queue, or the lock if it has acquired it since."
    : "may keep running. Only its writes with Mmapd-Fence are rejected.";
  const ask = (): void =>
    confirm({
      title: place ? "Remove this client from the queue?" : `Release ${showKey(name)}?`,
      text: `${owner} ${effect} A lease created for the lock is revoked, and its keys are deleted.`,
      action,
      calls: [{ method: "DELETE", path: named("locks", name, { ticket: claim.ticket }) }],
      done: place ? "Client removed from the queue." : "Lock released.",
    });
  return (
    <div class="line">
      <span class={place ? "tag place" : "tag place good"}>{place ? `waiter ${place}` : "holder"}</span>
      <span class="grow">{owner}</span>
      {age && <span class="muted">for {duration(millis(age))}</span>}
      {may("lease") && <a href={url("#/leases", { lease: leaseOf(claim) })}>lease {leaseOf(claim)}</a>}
      <Button kind="danger" label={`${action}: ${owner}`} onClick={ask}>
        {action}
      </Button>
    </div>
  );
}

function Lock({ lock }: { lock: Api["LockHeld"] }): VNode {
  const [name, waiting] = [nameOf(lock.name, lock.name_b64), lock.waiting ?? []];
  const others = (lock.queue ?? 0) - waiting.length;
  return (
    <article class="card stack tight" aria-label={showKey(name)}>
      <div class="row">
        <Icon name="lock" />
        <h2 class="grow">{showKey(name)}</h2>
        <span class="muted small">fencing token {lock.token}</span>
      </div>
      <div class="lines">
        <Claim name={name} claim={lock} place={0} age={lock.held_for} />
        {waiting.map((claim, at) => (
          <Claim key={claim.ticket} name={name} claim={claim} place={at + 1} age={claim.waited} />
        ))}
        {others > 0 && <p class="line muted">and {count(others)} more</p>}
      </div>
    </article>
  );
}

function Page({ prefix, after }: { prefix: Bytes; after?: Bytes }): VNode {
  const answer = useQuery<Api["LockPage"]>(url(listPath(prefix), { after, limit: 50 }), REFRESH_MS);
  if (!answer.data) return <Pending of={answer} />;
  const { locks, next } = answer.data;
  return (
    <>
      {!locks.length && !after && (
        <Empty icon="lock">
          No lock{prefix && ` in ${showKey(prefix)}`} is held. <code>mmapctl lock run NAME -- COMMAND</code> acquires
          one.
        </Empty>
      )}
      {locks.map((lock) => (
        <Lock key={nameOf(lock.name, lock.name_b64)} lock={lock} />
      ))}
      {next && (
        <More>
          <Page prefix={prefix} after={fromPercent(next)} />
        </More>
      )}
    </>
  );
}

function Single({ name }: { name: Bytes }): VNode {
  const answer = useQuery<Api["LockInfo"]>(named("locks", name), REFRESH_MS);
  if (answer.data) return <Lock lock={{ ...answer.data.holder, ...answer.data }} />;
  return statusOf(answer.error) === 404 ? <Empty icon="lock">{showKey(name)} is free.</Empty> : <Pending of={answer} />;
}

export function LocksView(): VNode {
  const { prefixes, keys } = granted("lock");
  const paths = [...prefixes.map(listPath), ...keys.map((name) => named("locks", name))];
  return (
    <div class="stack narrow">
      <div class="row">
        <p class="muted grow">Clients acquire a lock in request order.</p>
        <CopyCurl of={() => paths.map((path) => ({ path }))} />
      </div>
      {prefixes.map((prefix) => (
        <Page key={prefix} prefix={prefix} />
      ))}
      {keys.map((name) => (
        <Single key={name} name={name} />
      ))}
    </div>
  );
}
