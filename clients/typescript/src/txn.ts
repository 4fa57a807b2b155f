// The parts of a transaction.

import { type Count, countOf, INCREMENT_OPTIONS, type IncrementOptions, incrementBody } from "./counters.js";
import { checkOptions } from "./options.js";
import type { Prefix } from "./prefix.js";
import type { Schema } from "./schema.js";
import { duration, type Entry, encode, type Key, keyBytes, toBase64, type Value } from "./values.js";

const OPERATORS = { "==": "eq", "!=": "ne", "<": "lt", ">": "gt" };
export type Operator = keyof typeof OPERATORS;

const base64 = (key: Key) => toBase64(keyBytes(key));

/** Comparisons are built without a client, so `txn` logs their mistakes. */
const mistakes = new WeakMap<Compare, string>();

/** @internal */
export function mistakesOf(when: Compare[]): string[] {
  return when.flatMap((compare) => mistakes.get(compare) ?? []);
}

/** A condition of a transaction. A missing key has revision and version 0, and fails every value comparison. */
export type Compare = Schema["TxnCompare"];
export const Compare = {
  exists(key: Key, exists?: boolean): Compare {
    const compare = { key_b64: base64(key), exists: exists === undefined || exists };
    // biome-ignore lint/complexity/noArguments: a rest parameter would show in the public signature
    if (arguments.length > 1 && exists === undefined) mistakes.set(compare, "Compare.exists takes undefined as true");
    return compare;
  },
  /** Compares bytewise, so "<" and ">" reject a number. */
  value(key: Key, operator: Operator, value: Value): Compare {
    if ((operator === "<" || operator === ">") && (typeof value === "number" || typeof value === "bigint")) {
      const remedy = "bound a counter with an increment's `min` or `max`, or pass a string or bytes to compare text";
      throw new TypeError(`"${operator}" compares bytes, so 10 sorts before 9; ${remedy}`);
    }
    return { key_b64: base64(key), value: { [OPERATORS[operator]]: toBase64(encode(value)[0]), encoding: "base64" } };
  },
  revision: (key: Key, operator: Operator, revision: number): Compare => ({
    key_b64: base64(key),
    mod_revision: { [OPERATORS[operator]]: revision },
  }),
  version: (key: Key, operator: Operator, version: number): Compare => ({
    key_b64: base64(key),
    version: { [OPERATORS[operator]]: version },
  }),
};

export interface ValueOptions {
  /** Deletes the key after this many milliseconds. */
  ttl?: number;
  /** Deletes the key when this lease ends. */
  lease?: number;
  /** Keeps the key's TTL or lease. A missing key throws `NotFoundError`. */
  keepLifetime?: boolean;
  contentType?: string;
}

export interface PreviousOptions {
  /** Also returns the entries that a change replaces or deletes. */
  previous?: boolean;
}

/** A step of a transaction. */
export type Op = Schema["TxnStep"];
export const Op = {
  put(key: Key, value: Value, options: ValueOptions & PreviousOptions = {}): Op {
    checkOptions("Op.put", "write", options, "ttl lease contentType keepLifetime previous");
    const [bytes, type] = encode(value);
    return {
      put: {
        key_b64: base64(key),
        value: toBase64(bytes),
        encoding: "base64",
        content_type: options.contentType ?? type,
        ttl: options.ttl === undefined ? undefined : duration(options.ttl),
        lease: options.lease,
        keep_lifetime: options.keepLifetime,
        prev: options.previous,
      },
    };
  },
  /** Like the client's `increment`. If a bound fails, `txn` throws `BoundFailedError` and changes nothing. */
  increment(key: Key, by = 1, options: IncrementOptions = {}): Op {
    checkOptions("Op.increment", "write", options, INCREMENT_OPTIONS);
    return { increment: { key_b64: base64(key), ...incrementBody(by, options) } };
  },
  get: (key: Key): Op => ({ get: { key_b64: base64(key) } }),
  getPrefix(prefix: Key, options: { limit?: number } = {}): Op {
    checkOptions("Op.getPrefix", "read", options, "limit");
    return { get: { prefix_b64: base64(prefix), limit: options.limit } };
  },
  /** A number in place of the options is ignored, so that `keys.map(Op.delete)` works. */
  delete: (key: Key, options: PreviousOptions | number = {}): Op =>
    deletion("Op.delete", { key_b64: base64(key) }, options),
  deletePrefix(prefix: Key, options: PreviousOptions | number = {}): Op {
    if (!prefix.length) throw new TypeError("the prefix must not be empty");
    return deletion("Op.deletePrefix", { prefix_b64: base64(prefix) }, options);
  },
};

function deletion(name: string, keys: Schema["DeleteStep"], options: PreviousOptions | number): Op {
  if (typeof options === "number") return { delete: keys };
  checkOptions(name, "write", options, "previous");
  return { delete: { ...keys, prev: options.previous } };
}

export interface Txn {
  when?: Compare[];
  /** The steps that run if all comparisons hold. */
  run?: Op[];
  otherwise?: Op[];
}

export interface OpResult {
  /** The keys that a get has read. */
  entries: Entry[];
  /** What a step with the option `previous` has replaced or deleted. */
  previous?: Entry[];
  /** Whether `entries` or `previous` omits keys, because of a limit or the size of the response. */
  more: boolean;
  deleted: number;
  /** The counter's new value, after an increment. */
  value?: Count;
}

export interface TxnResult {
  /** Whether all comparisons held. */
  succeeded: boolean;
  revision: number;
  /** One result for each step of the branch that ran. */
  results: OpResult[];
}

/** @internal */
export function resultOf(step: Op, result: Schema["StepResult"], prefix: Prefix): OpResult {
  const convert = (items: Schema["Envelope"][]) => items.map((item) => prefix.entry(item));
  if ("get" in result) return { entries: convert(result.get.items), more: result.get.more, deleted: 0 };
  if ("increment" in result) return { entries: [], more: false, deleted: 0, value: countOf(result.increment) };
  const deleted = "delete" in result ? result.delete.deleted : 0;
  if ("put" in result && "put" in step && step.put.prev) {
    const { prev, created } = result.put;
    return { entries: [], previous: convert(prev ? [prev] : []), more: !prev && !created, deleted };
  }
  if ("delete" in result && "delete" in step && step.delete.prev) {
    const previous = convert(result.delete.prev ?? []);
    return { entries: [], previous, more: previous.length < deleted, deleted };
  }
  return { entries: [], more: false, deleted };
}
