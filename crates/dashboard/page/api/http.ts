// Requests to the node that served the page. This module also runs in a worker, which has no page and no storage.

import type { components } from "../../openapi";
import { type Bytes, fromText, percent, toArray } from "../bytes";
import { historyEnd } from "../format";

export type Api = components["schemas"];
export type Query = Record<string, Bytes | number | boolean | null | undefined>;
export type Call = { method?: string; path: string; headers?: Record<string, string>; body?: Bytes };

/** The node refused a request. */
export class Problem extends Error {
  constructor(
    readonly status: number,
    readonly body: Partial<Api["Problem"]>,
  ) {
    super(body.detail ?? `status ${status}`);
  }
}

/** There was no answer, or only a part of one. */
export class Unreachable extends Error {}

export const statusOf = (error: unknown): number => (error instanceof Problem ? error.status : 0);

export function url(path: string, query: Query): string {
  const given = Object.entries(query).filter(([, value]) => value != null && value !== false);
  const text = given.map(([name, value]) => `${name}=${percent(String(value))}`).join("&");
  return text ? `${path}${path.includes("?") ? "&" : "?"}${text}` : path;
}

/** Browsers and proxies resolve `.`, `..` and `//` in a path. They leave the query alone, so it has such names. */
export function named(route: "keys" | "history" | "locks", name: Bytes, query: Query = {}): string {
  if (!/(^|\/)\.{0,2}(\/|$)/.test(name)) return url(`/v1/${route}/${percent(name)}`, query);
  return url(`/v1/${route}/`, { [route === "locks" ? "name" : "key"]: name, ...query });
}

export function post(path: string, json: unknown): Call {
  return {
    method: "POST",
    path,
    headers: { "Content-Type": "application/json" },
    body: fromText(JSON.stringify(json)),
  };
}

/** The header that lets a write replace only this revision of a key, or only a missing key. */
export function onlyAt(revision: number | undefined): Record<string, string> {
  return revision === undefined ? { "If-None-Match": "*" } : { "If-Match": `"${revision}"` };
}

/** Names a write, so that it happens once however often it is sent. */
export function once(call: Call): Call {
  const name = crypto.getRandomValues(new BigUint64Array(2)).join("-");
  return { ...call, headers: { ...call.headers, "Idempotency-Key": name } };
}

export function unreachable(error: unknown): never {
  throw new Unreachable(String(error));
}

export async function send(call: Call, token: string | null, signal: AbortSignal): Promise<Response> {
  const headers = { Accept: "application/json", ...call.headers, ...(token && { Authorization: `Bearer ${token}` }) };
  const body = call.body === undefined ? null : toArray(call.body);
  const options = { method: call.method, headers, body, signal, cache: "no-store", redirect: "error" } as const;
  const response = await fetch(call.path, options).catch(unreachable);
  if (response.ok) return response;
  // A proxy refuses in its own words.
  throw new Problem(response.status, await response.json().catch(() => ({})));
}

export function explain(error: unknown): string {
  if (error instanceof Unreachable) return "The node is unreachable.";
  if (error instanceof Problem && error.body.code === "compacted")
    return `The history does not reach back that far. ${historyEnd(error.body)}`;
  if (error instanceof Problem) return `Request failed: ${error.message} (${error.status}).`;
  return error instanceof Error ? error.message : String(error);
}

/** May a write have happened although it failed? */
export function isUnknown(error: unknown): boolean {
  return error instanceof Unreachable || (error instanceof Problem && error.body.outcome !== "not_applied");
}
