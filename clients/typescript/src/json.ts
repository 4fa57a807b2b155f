// JSON that keeps large integers exact. `JSON.rawJSON` would do this, but Node.js 20 lacks it.

const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/** Begins the strings that stand in for integers. It is random, so that no document contains it. */
const newMarker = () => `${crypto.getRandomValues(new Uint32Array(4)).join("-")}:`;

/** Like `JSON.parse`, but an integer that a number would change becomes a bigint, and is added to `bigints`. */
export function parseExact<T>(json: string, bigints: Set<unknown>): T {
  const text = json.replace(/^\ufeff/, "");
  const plain = JSON.parse(text);
  if (!/\d{16}/.test(text)) return plain;
  const marker = newMarker();
  const marked = text.replace(STRING_OR_NUMBER, (token) =>
    /^-?\d{16,}$/.test(token) && String(Number(token)) !== token ? `"${marker}${token}"` : token,
  );
  return JSON.parse(marked, (_, part) => {
    if (typeof part !== "string" || !part.startsWith(marker)) return part;
    const integer = BigInt(part.slice(marker.length));
    bigints.add(integer);
    return integer;
  });
}

/**
 * Like `JSON.stringify`, but writes bigints as integers, and rejects what would be lost.
 * An application's `BigInt.prototype.toJSON` does not apply to `bigints`.
 */
export function stringifyExact(value: unknown, bigints?: Set<unknown>, onUnsafeNumber?: () => void): string {
  let marker: string | undefined;
  const text = JSON.stringify(value, function (name, converted) {
    const part = bigints?.has(this[name]) ? this[name] : converted;
    if (typeof part === "bigint") {
      marker ??= newMarker();
      return marker + part;
    }
    if (typeof part === "number" && !Number.isFinite(part)) throw new TypeError(`JSON cannot represent ${part}`);
    if (Number.isInteger(part) && !Number.isSafeInteger(part)) onUnsafeNumber?.();
    // These would become `{}`.
    const kind = part?.[Symbol.toStringTag];
    if (/^(Map|Set|Promise|Blob|File|ArrayBuffer)$/.test(kind)) throw new TypeError(`JSON cannot represent a ${kind}`);
    return part;
  });
  if (text === undefined) throw new TypeError(`JSON cannot represent ${typeof value}`);
  return marker ? text.replace(new RegExp(`"${marker}(-?\\d+)"`, "g"), "$1") : text;
}
