// Keys, values and changes, and their encodings.

import { stringifyExact } from "./json.js";
import type { Schema } from "./schema.js";

/** Keys are returned as strings. In a key that is not UTF-8, each byte from 0x80 becomes the surrogate 0xDC00 + byte. */
export type Key = string | Uint8Array;

/** Bytes are stored as they are, strings as UTF-8 text, and everything else as JSON. */
export type Value = Uint8Array | string | number | bigint | boolean | null | object;

export const JSON_TYPE = "application/json";

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export function keyBytes(key: Key): Uint8Array {
  // `instanceof` would reject the arrays of another realm, as in Jest.
  if (ArrayBuffer.isView(key)) return key;
  if (typeof key !== "string") throw new TypeError(`a key must be a string or a Uint8Array, not ${typeof key}`);
  const parts = key.split(/([\udc80-\udcff])/u);
  if (parts.length === 1) return encoder.encode(key);
  return Uint8Array.from(parts.flatMap((part, at) => (at % 2 ? part.charCodeAt(0) & 0xff : [...encoder.encode(part)])));
}

export function keyText(key: Key): string {
  if (typeof key === "string") return key;
  const bytes = keyBytes(key);
  try {
    return decoder.decode(bytes);
  } catch {
    return Array.from(bytes, (byte) => String.fromCharCode(byte < 0x80 ? byte : 0xdc00 + byte)).join("");
  }
}

/** Whether a key that `keyText` has returned was UTF-8. */
export function isUtf8(key: string): boolean {
  return !/\p{Cs}/u.test(key);
}

export function percentEncode(key: Key): string {
  const encodeByte = (byte: number) => {
    const char = String.fromCharCode(byte);
    return /[\w./~-]/.test(char) ? char : `%${byte.toString(16).padStart(2, "0")}`;
  };
  return Array.from(keyBytes(key), encodeByte).join("");
}

export function toBase64(bytes: Uint8Array): string {
  let text = "";
  for (let at = 0; at < bytes.length; at += 4096) text += String.fromCharCode(...bytes.subarray(at, at + 4096));
  return btoa(text);
}

export function fromBase64(text: string): Uint8Array {
  const binary = atob(text);
  return new Uint8Array(binary.length).map((_, at) => binary.charCodeAt(at));
}

export function toJson(value: unknown): Uint8Array {
  return encoder.encode(stringifyExact(value));
}

/** Unlike `instanceof`, this recognizes the buffers of another realm. */
function isArrayBuffer(value: unknown): value is ArrayBuffer {
  return Object.prototype.toString.call(value) === "[object ArrayBuffer]";
}

/** Returns the bytes and the content type. Bytes are copied, so that every retry sends the same. */
export function encode(value: Value): [Uint8Array, string] {
  if (typeof value === "string") return [encoder.encode(value), "text/plain; charset=utf-8"];
  if (isArrayBuffer(value)) return encode(new Uint8Array(value));
  if (!ArrayBuffer.isView(value)) return [toJson(value), JSON_TYPE];
  return [new Uint8Array(value.buffer, value.byteOffset, value.byteLength).slice(), "application/octet-stream"];
}

export function duration(time: number): string {
  return `${Math.round(time)}ms`;
}

const MILLISECONDS = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000, ms: 1 };

/** Parses a duration from the server, such as "90s". */
export function millisecondsOf(text: string): number {
  const terms = [...text.matchAll(/(\d+)(ms|[dhms])/g)];
  return terms.reduce(
    (sum, [, number, unit]) => sum + Number(number) * MILLISECONDS[unit as keyof typeof MILLISECONDS],
    0,
  );
}

type Stored = Omit<Schema["WatchEvent"], "type" | "reason">;

/** A key with its value. */
export class Entry {
  readonly key: string;
  readonly value: Uint8Array;
  readonly contentType: string;
  /** The revision of the last write. Pass it as `ifRevision` to compare and swap. */
  readonly revision: number;
  readonly createRevision: number;
  /** The number of writes since the key's creation. */
  readonly version: number;
  /** Inexact above 2^53, as are the IDs that some etcd clients choose. */
  readonly lease: number | undefined;
  /** The milliseconds that were left of the key's TTL when it was read. Only reads of a single key report it. */
  readonly ttl?: number;

  /** @internal */
  constructor(key: string, body: Stored, ttl?: string | null) {
    this.key = key;
    this.value = body.encoding === "base64" ? fromBase64(body.value ?? "") : encoder.encode(body.value ?? "");
    this.contentType = body.content_type ?? "";
    this.revision = body.mod_revision;
    this.createRevision = body.create_revision ?? 0;
    this.version = body.version ?? 0;
    this.lease = body.lease ?? undefined;
    this.ttl = ttl ? millisecondsOf(ttl) : undefined;
  }

  text(): string {
    return decoder.decode(this.value);
  }

  json<T = unknown>(): T {
    return JSON.parse(this.text().replace(/^\ufeff/, ""));
  }
}

/** Compares the values too, because two clusters can have the same revision. */
export function isSame(one: Entry | undefined, other: Entry | undefined): boolean {
  if (!one || !other) return one === other;
  if (one.revision !== other.revision || one.value.length !== other.value.length) return false;
  return one.value.every((byte, at) => byte === other.value[at]);
}

export interface Change {
  key: string;
  /** Undefined if the key was deleted. */
  entry: Entry | undefined;
  /** The entry before the change, if there was one. Watches need the option `previous` for it. */
  previous?: Entry;
  reason: Schema["WatchReason"];
}

/** A change in the history of a key. */
export interface Version {
  revision: number;
  /** Undefined if the key was deleted. */
  entry: Entry | undefined;
  reason: Schema["PastReason"];
  /** The token, user or certificate that made the change. */
  by: string | undefined;
  changedAt: Date | undefined;
}

/** All watched changes of one revision. */
export interface WatchEvent {
  revision: number;
  changes: Change[];
}

/** An immutable map from keys to their entries at one revision. */
export interface Snapshot extends ReadonlyMap<string, Entry> {
  readonly revision: number;
}
