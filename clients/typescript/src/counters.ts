// The arguments and results of increments.

import type { Schema } from "./schema.js";
import { duration } from "./values.js";

/** A counter's exact value. It is a bigint only if its magnitude is 2^53 or more. */
export type Count = number | bigint;

export interface IncrementOptions {
  /** Fails with `BoundFailedError` if the increment is negative and the sum is below this. */
  min?: number;
  /** Fails with `BoundFailedError` if the increment is positive and the sum is above this. */
  max?: number;
  /** Deletes the key after this many milliseconds, unless it has a TTL or a lease already. */
  ttl?: number;
}

/** @internal */
export const INCREMENT_OPTIONS = "min max ttl";

/** @internal */
export function incrementBody(by: number, { min, max, ttl }: IncrementOptions): Schema["IncrementRequest"] {
  for (const [name, number] of Object.entries({ by, min, max })) {
    if (number === undefined || Number.isSafeInteger(number)) continue;
    if (typeof number !== "number") throw new TypeError(`\`${name}\` must be a number, not ${typeof number}`);
    throw new TypeError(`\`${name}\` must be an integer with a magnitude below 2^53, not ${number}`);
  }
  return { by, min, max, ttl: ttl === undefined ? undefined : duration(ttl) };
}

/** @internal `JSON.parse` has rounded `value` if there is a `value_text`. */
export function countOf({ value, value_text }: Pick<Schema["Problem"], "value" | "value_text">): Count {
  return value_text ? BigInt(value_text) : (value ?? 0);
}
