// Brings back a key or a folder. A restore is a new write, so it can itself be undone.

import { type Api, type Call, explain, isUnknown, named, once, onlyAt, post, statusOf, url } from "../api/http";
import { current, leaseOf } from "../api/keys";
import { ask, write } from "../api/session";
import { type Bytes, fromPercent, keyOf, showKey } from "../bytes";
import { count, plural, size } from "../format";
import { confirm } from "../parts/Confirm";
import { announce } from "../parts/controls";
import { go, href } from "../route";
import { bytesOf, type Value } from "../values";

type Difference = Api["Difference"];

/** One transaction, within the default limits of a node. Each key takes a comparison and a step. */
const TXN = { keys: 500, bytes: 2 << 20 };
/** The page reads all differences before it writes, because its own writes push old revisions out of the history. */
const MOST = { keys: 50_000, bytes: 128 << 20 };

export const keyOfDifference = ({ from, to }: Difference): Bytes => keyOf(from ?? to ?? {});

export function nextPage(prefix: Bytes, { from, to, next }: Api["DiffPage"]): string | null {
  return next ? url("/v1/diff", { prefix, from, to, after: fromPercent(next) }) : null;
}

const backToNow = (): void => go(href({ revision: null, from: null, to: null }));

function single(key: Bytes, then: Value | null | undefined, now: Difference["to"]): Call {
  const headers = onlyAt(now?.mod_revision);
  if (!then) return { method: "DELETE", path: named("keys", key), headers };
  const path = named("keys", key, { lease: leaseOf(now), ttl: now?.ttl });
  return { method: "PUT", path, headers: { "Content-Type": then.content_type ?? "", ...headers }, body: bytesOf(then) };
}

export async function restoreKey(key: Bytes, then: Value, revision: number): Promise<void> {
  try {
    const now = await current(key);
    const call = single(key, then, now);
    const sent = once(call);
    const life = now?.lease || now?.ttl ? "The key keeps its lease or TTL." : "The key will have no lease or TTL.";
    confirm({
      title: "Restore this version?",
      text: `${showKey(key)} gets the value of revision ${count(revision)} as a new version. ${life}`,
      action: "Restore",
      calls: [call],
      done: `${showKey(key)} is restored.`,
      run: () => write(sent).then(backToNow),
    });
  } catch (error) {
    announce(explain(error));
  }
}

async function differences(prefix: Bytes, from: number): Promise<Difference[]> {
  const all: Difference[] = [];
  let bytes = 0;
  for (let path: string | null = url("/v1/diff", { prefix, from }); path; ) {
    // Not from the node's own copy, which may lack changes.
    const page: Api["DiffPage"] = JSON.parse((await ask({ path }))[0]);
    all.push(...page.items);
    for (const one of page.items) bytes += (one.from?.size ?? 0) + (one.to?.size ?? 0);
    if (all.length > MOST.keys || bytes > MOST.bytes) {
      throw new Error(
        `More than ${count(MOST.keys)} keys or ${size(MOST.bytes)} differ. Restore smaller folders, or a backup.`,
      );
    }
    path = nextPage(prefix, page);
  }
  return all;
}

function inParts(all: Difference[]): Difference[][] {
  const parts: Difference[][] = [];
  let bytes = 0;
  for (const one of all) {
    const [last, weight] = [parts.at(-1), JSON.stringify(one.from ?? {}).length + 2 * keyOfDifference(one).length];
    bytes += weight;
    if (last && last.length < TXN.keys && bytes <= TXN.bytes) last.push(one);
    else {
      parts.push([one]);
      bytes = weight;
    }
  }
  return parts;
}

function undo(part: Difference[]): Call {
  // The longest values fit into a PUT, but not into a transaction.
  if (part[0] && part.length === 1) return single(keyOfDifference(part[0]), part[0].from, part[0].to);
  const name = ({ from, to }: Difference): object => ({ key: (from ?? to)?.key, key_b64: (from ?? to)?.key_b64 });
  const step = (one: Difference): object => {
    const { value, encoding, content_type } = one.from ?? {};
    return one.from ? { put: { ...name(one), value, encoding, content_type } } : { delete: name(one) };
  };
  const unchanged = part.map((one) => ({ ...name(one), mod_revision: { eq: one.to?.mod_revision ?? 0 } }));
  // biome-ignore lint/suspicious/noThenProperty: the API names the field
  return post("/v1/txn", { if: unchanged, then: part.map(step) });
}

/** Returns a function that sends the calls in order. After a failure it continues with the one that failed. */
function sender(parts: Difference[][], calls: Call[]): () => Promise<void> {
  const left = calls.map(once);
  const changed = "Another client has changed a key meanwhile. Cancel, and compare again.";
  return async () => {
    try {
      for (; left[0]; left.shift()) {
        const { succeeded } = await write<{ succeeded?: boolean }>(left[0]);
        if (succeeded === false) throw new Error(changed);
      }
      backToNow();
    } catch (error) {
      const done = `${count(parts.slice(0, -left.length).flat().length)} of ${plural(parts.flat().length, "key")} restored`;
      if (isUnknown(error)) throw new Error(`At least ${done}. ${explain(error)} It is safe to retry.`);
      throw new Error(`${done}. ${statusOf(error) === 412 ? changed : explain(error)}`);
    }
  };
}

export async function restoreFolder(prefix: Bytes, revision: number): Promise<void> {
  try {
    const all = await differences(prefix, revision);
    // Such a key stands for a running program. A restore would announce a dead one, or hide a live one.
    const lasting = all.filter(({ from, to }) => !(from?.lease || from?.ttl || to?.lease || to?.ttl));
    const skipped = all.length - lasting.length;
    const note = skipped ? `It skips ${plural(skipped, "key")} with a lease or a time to live.` : "";
    if (!lasting.length) return announce(`The restore has nothing to do. ${note}`);
    const parts = inParts(lasting);
    const [calls, puts] = [parts.map(undo), lasting.filter((one) => one.from).length];
    const how =
      parts.length === 1
        ? "all at once or not at all"
        : `in ${parts.length} transactions, so clients may see a partial restore`;
    confirm({
      title: `Restore ${showKey(prefix) || "all keys"} to revision ${count(revision)}?`,
      text: `This writes ${plural(puts, "key")} and deletes ${plural(lasting.length - puts, "key")}, ${how}. ${note}`,
      action: "Restore",
      calls,
      done: `${plural(lasting.length, "key")} restored.`,
      run: sender(parts, calls),
    });
  } catch (error) {
    announce(explain(error));
  }
}
