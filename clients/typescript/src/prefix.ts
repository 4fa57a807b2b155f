// Translates between the relative keys of a scoped client and the cluster's full keys.

import type { Schema } from "./schema.js";
import { type Change, Entry, fromBase64, type Key, keyBytes, keyText, toBase64 } from "./values.js";

/** The fields that select keys in a comparison or a step. Each has a variant in base64. */
const FIELDS = ["key", "prefix", "start", "end"];

function isBefore(one: Uint8Array, other: Uint8Array): boolean {
  const at = one.findIndex((byte, index) => byte !== other[index]);
  return at < 0 ? one.length < other.length : (one[at] as number) < (other[at] ?? -1);
}

/** The first key after all keys with a prefix, if there is one. */
function endOf(prefix: Uint8Array): Uint8Array | undefined {
  const last = prefix.findLastIndex((byte) => byte < 0xff);
  return last < 0 ? undefined : prefix.subarray(0, last + 1).map((byte, at) => (at === last ? byte + 1 : byte));
}

export class Prefix {
  readonly #bytes: Uint8Array;

  constructor(bytes: Uint8Array = new Uint8Array()) {
    this.#bytes = bytes;
  }

  full(key: Key): Uint8Array {
    const relative = keyBytes(key);
    const full = new Uint8Array(this.#bytes.length + relative.length);
    full.set(this.#bytes);
    full.set(relative, this.#bytes.length);
    return full;
  }

  relative(full: Key): string {
    return keyText(this.#bytes.length ? keyBytes(full).subarray(this.#bytes.length) : full);
  }

  /** The server rejects the deletion of an empty prefix, but cannot recognize one within a scope. */
  forDeletion(prefix: Key): Uint8Array {
    if (this.#bytes.length && !keyBytes(prefix).length) throw new TypeError("the prefix must not be empty");
    return this.full(prefix);
  }

  /** The query for the keys that have a prefix and lie in a range. Undefined if no key can. */
  range(relative: Key, from?: Key, to?: Key): Record<string, Key | undefined> | undefined {
    const prefix = this.full(relative);
    if (from === undefined && to === undefined) return { prefix };
    const start = from !== undefined && isBefore(prefix, this.full(from)) ? this.full(from) : prefix;
    let end = endOf(prefix);
    if (to !== undefined && (!end || isBefore(this.full(to), end))) end = this.full(to);
    return end && !isBefore(start, end) ? undefined : { start: start.length ? start : undefined, end };
  }

  compare(compare: Schema["TxnCompare"]): Schema["TxnCompare"] {
    return this.#selection(compare, false);
  }

  step(step: Schema["TxnStep"]): Schema["TxnStep"] {
    const parts = Object.entries(step).map(([kind, body]) => [kind, this.#selection(body, kind === "delete")]);
    return Object.fromEntries(parts);
  }

  entry(body: Schema["Envelope"]): Entry {
    return new Entry(this.#relative(body), body);
  }

  entryWithTtl(body: Schema["Envelope"]): Entry {
    return new Entry(this.#relative(body), body, body.ttl);
  }

  change(body: Schema["WatchEvent"]): Change {
    const key = this.#relative(body);
    const entry = body.type === "put" ? new Entry(key, body) : undefined;
    return { key, entry, reason: body.reason, ...(body.prev && { previous: new Entry(key, body.prev) }) };
  }

  #relative({ key, key_b64 }: Pick<Schema["Envelope"], "key" | "key_b64">): string {
    return this.relative(key ?? fromBase64(key_b64 ?? ""));
  }

  #selection(given: object, isDeletion: boolean): object {
    if (!this.#bytes.length) return given;
    const body: Record<string, string | undefined> = { ...given };
    for (const field of FIELDS) {
      const encoded = body[`${field}_b64`];
      const key = typeof encoded === "string" ? fromBase64(encoded) : (body[field] ?? undefined);
      if (key === undefined) continue;
      body[field] = undefined;
      body[`${field}_b64`] = toBase64(isDeletion && field === "prefix" ? this.forDeletion(key) : this.full(key));
    }
    if (!body.start_b64 !== !body.end_b64) throw new TypeError("a range in a scoped client needs `start` and `end`");
    return body;
  }
}
