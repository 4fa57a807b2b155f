// Sends many conditional writes in transactions. A restore, an undo and an import all end here.

import { type Api, type Call, explain, isUnknown, named, once, onlyAt, post, statusOf } from "../api/http";
import { currentOf, keyFields, leaseOf } from "../api/keys";
import { writes as pageWrites, writePart } from "../api/session";
import type { Bytes } from "../bytes";
import { count, plural, size } from "../format";
import type { Plan } from "../parts/Confirm";
import { go, href } from "../route";
import { bytesOf, type Value } from "../values";

type Stored = Api["Envelope"];
type Lifetime = Pick<Stored, "lease" | "lease_text" | "ttl">;

/** Replaces `now`, the version that was read, with `next`. An absent side is an absent key. */
export type Write = { key: Bytes; now?: Stored | null; next?: (Value & Lifetime) | null };

/** One transaction, within the default limits of a node. Each key takes a comparison and a step. */
const TXN = { keys: 500, bytes: 2 << 20 };
/** The page reads everything before it writes, because its own writes push old revisions out of the history. */
const MOST = { keys: 200_000, bytes: 128 << 20 };

/** Throws if the page would have to hold too much. `command` has no such limit. */
export function checkSize(keys: number, bytes: number, command: string): void {
  if (keys <= MOST.keys && bytes <= MOST.bytes) return;
  throw new Error(`The dashboard handles up to ${count(MOST.keys)} keys and ${size(MOST.bytes)}. Use ${command}.`);
}

export const backToNow = (): void => go(href({ revision: null, from: null, to: null }));

export const lifetimeOf = (it?: Lifetime | null): Lifetime => ({
  lease: it?.lease,
  lease_text: it?.lease_text,
  ttl: it?.ttl,
});

export function single({ key, now, next }: Write): Call {
  const headers = onlyAt(now?.mod_revision);
  if (!next) return { method: "DELETE", path: named("keys", key), headers };
  const path = named("keys", key, { lease: leaseOf(next), ttl: next.ttl });
  return { method: "PUT", path, headers: { "Content-Type": next.content_type ?? "", ...headers }, body: bytesOf(next) };
}

function step({ key, next }: Write): object {
  if (!next) return { delete: keyFields(key) };
  const { value, encoding, content_type, lease, ttl } = next;
  return { put: { ...keyFields(key), value, encoding, content_type, lease, ttl } };
}

function request(part: Write[]): Call {
  // The longest values fit into a PUT, but not into a transaction.
  if (part[0] && part.length === 1) return single(part[0]);
  const unchanged = part.map(({ key, now }) => ({ ...keyFields(key), mod_revision: { eq: now?.mod_revision ?? 0 } }));
  // biome-ignore lint/suspicious/noThenProperty: the API names the field
  return post("/v1/txn", { if: unchanged, then: part.map(step) });
}

/** Puts the largest value first, so that a size limit fails the plan before any key changes. */
function inParts(all: Write[]): Write[][] {
  const parts: Write[][] = [];
  const length = ({ next }: Write): number => next?.value?.length ?? 0;
  let bytes = 0;
  for (const one of all.toSorted((a, b) => length(b) - length(a))) {
    // JavaScript cannot write a large lease ID as a JSON number, so such a key gets a PUT of its own.
    const weight = one.next?.lease_text ? Infinity : JSON.stringify(step(one)).length + one.key.length;
    const last = parts.at(-1);
    bytes += weight;
    if (last && last.length < TXN.keys && bytes <= TXN.bytes) last.push(one);
    else {
      parts.push([one]);
      bytes = weight;
    }
  }
  return parts;
}

/** Sends a conditional write. Returns whether its conditions held. */
async function attempt(call: Call): Promise<boolean> {
  try {
    return (await writePart<{ succeeded?: boolean }>(call)).succeeded !== false;
  } catch (error) {
    if (statusOf(error) === 412) return false;
    throw error;
  }
}

export function summary(writes: Write[]): string {
  const creates = writes.filter(({ now }) => !now).length;
  const deletes = writes.filter(({ next }) => !next).length;
  const overwrites = writes.length - creates - deletes;
  return `Creates ${plural(creates, "key")}, overwrites ${count(overwrites)} and deletes ${count(deletes)}.`;
}

const PARTICIPLES = { restore: "restored", undo: "changed back", import: "imported" };

/**
 * Sends the writes in order. After a failure, `run` continues with the transaction that failed. A concurrent write
 * stops it, unless `onlyMissing` is set, which skips that key.
 */
export function planOf(writes: Write[], name: keyof typeof PARTICIPLES, onlyMissing = false): Plan {
  const parts = inParts(writes);
  const calls = parts.map(request);
  const left = calls.map((call, at) => ({ part: parts[at] ?? [], call: once(call) }));
  let written = 0;
  const run: Plan["run"] = async (onProgress) => {
    try {
      for (let next = left[0]; next; next = left[0]) {
        if (await attempt(next.call)) {
          written += next.part.length;
          left.shift();
          if (left.length) onProgress(written / writes.length);
          continue;
        }
        if (!onlyMissing) throw new Error("Another client has changed a key meanwhile. Cancel, and compare again.");
        const stored = await currentOf(next.part.map(({ key }) => key));
        const part = next.part.filter(({ key }) => !stored.has(key));
        if (part.length) left[0] = { part, call: once(request(part)) };
        else left.shift();
      }
      backToNow();
    } catch (error) {
      const done = `${count(written)} of ${plural(writes.length, "key")} ${PARTICIPLES[name]}`;
      if (isUnknown(error)) throw new Error(`At least ${done}. ${explain(error)} It is safe to retry.`);
      throw new Error(`${done}. ${explain(error)}`);
    } finally {
      pageWrites.value += 1;
    }
  };
  const done = (): string => {
    const skipped = writes.length - written;
    const rest = skipped ? ` Skipped ${plural(skipped, "key")} written meanwhile.` : "";
    return `${plural(written, "key")} ${PARTICIPLES[name]}.${rest}`;
  };
  const text =
    parts.length > 1
      ? `The ${name} takes ${parts.length} transactions, so clients may see a partial result.`
      : `The ${name} is atomic.`;
  return { text: parts.length ? text : "", isDisabled: !parts.length, calls, run, done };
}
