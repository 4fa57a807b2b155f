// The leases that the token may see, with the time that each has left.

import type { VNode } from "preact";
import { type Api, statusOf, url } from "../api/http";
import { useQuery } from "../api/query";
import { may } from "../api/session";
import { keyOf, showKey } from "../bytes";
import { duration, millis, plural } from "../format";
import { linkTo } from "../keys/place";
import { confirm } from "../parts/Confirm";
import { Button, CopyCurl, Empty, More, Pending } from "../parts/controls";
import { href, param } from "../route";

const REFRESH_MS = 1000;

function Lease({ lease }: { lease: Api["LeaseInfo"] }): VNode {
  const [id, keys] = [lease.id_text ?? lease.id, lease.keys];
  const [ttl, left] = [millis(lease.ttl) ?? 0, millis(lease.left) ?? 0];
  const renew = (): void =>
    confirm({
      title: `Renew lease ${id}?`,
      text: `The lease will expire ${duration(ttl)} from now.`,
      action: "Renew",
      calls: [{ method: "POST", path: `/v1/leases/${id}/keepalive` }],
      done: `Lease ${id} renewed.`,
    });
  const end = (): void =>
    confirm({
      title: `Revoke lease ${id}?`,
      text: `This deletes ${plural(keys, "key")}, and releases the locks that the lease holds.`,
      action: "Revoke",
      calls: [{ method: "DELETE", path: `/v1/leases/${id}` }],
      done: `Lease ${id} revoked.`,
    });
  return (
    <div class="line lease">
      <a href={href({ lease: id })}>Lease {id}</a>
      <span class="muted">{plural(keys, "key")}</span>
      <progress class="grow" aria-label={`Remaining time of lease ${id}`} max={ttl} value={left} />
      <span class="left">
        {duration(left)} <span class="muted">of {duration(ttl)}</span>
      </span>
      <Button label={`Renew lease ${id}`} onClick={renew}>
        Renew
      </Button>
      {(keys === 0 || may("write")) && (
        <Button kind="danger" label={`Revoke lease ${id}`} onClick={end}>
          Revoke
        </Button>
      )}
    </div>
  );
}

function Page({ after }: { after?: number | string }): VNode {
  const answer = useQuery<Api["LeasePage"]>(url("/v1/leases", { after, limit: 50 }), REFRESH_MS);
  if (!answer.data) return <Pending of={answer} />;
  const { leases, next, next_text } = answer.data;
  return (
    <>
      {!leases.length && !after && <Empty icon="lease">There are no leases.</Empty>}
      {leases.map((lease) => (
        <Lease key={lease.id_text ?? lease.id} lease={lease} />
      ))}
      {next && (
        <More>
          <Page after={next_text ?? next} />
        </More>
      )}
    </>
  );
}

function Single({ path }: { path: string }): VNode {
  const answer = useQuery<Api["LeaseInfo"]>(path, REFRESH_MS);
  if (statusOf(answer.error) === 404)
    return <Empty icon="lease">This lease has expired, was revoked, or belongs to another owner.</Empty>;
  if (!answer.data) return <Pending of={answer} />;
  return (
    <>
      <Lease lease={answer.data} />
      {answer.data.attached?.map(keyOf).map((key) => (
        <a key={key} class="line" href={linkTo({ key })}>
          <code>{showKey(key)}</code>
        </a>
      ))}
    </>
  );
}

export function LeasesView(): VNode {
  const id = param("lease")?.match(/^\d{1,20}$/)?.[0];
  const path = id === undefined ? "/v1/leases" : `/v1/leases/${id}?keys=true`;
  return (
    <div class="stack narrow">
      <div class="row">
        <p class="muted grow">
          {id === undefined ? (
            "When a lease expires or is revoked, the cluster deletes its keys and releases its locks."
          ) : (
            <a href="#/leases">All leases</a>
          )}
        </p>
        <CopyCurl of={path} />
      </div>
      <div class="card lines">{id === undefined ? <Page /> : <Single key={id} path={path} />}</div>
    </div>
  );
}
