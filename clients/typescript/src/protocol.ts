// Requests and error responses, without I/O.

import { countOf } from "./counters.js";
import * as errors from "./errors.js";
import { ConfigError, MmapdError, UnavailableError } from "./errors.js";
import type { Schema } from "./schema.js";
import type { Scope } from "./time.js";
import type { ValueOptions } from "./txn.js";
import {
  duration,
  encode,
  fromBase64,
  type Key,
  keyText,
  millisecondsOf,
  percentEncode,
  type Value,
} from "./values.js";

type Query = Record<string, Key | number | undefined>;
type Route = "keys" | "history" | "increment" | "locks";

/** A request that is safe to retry: it is idempotent, or has an idempotency key. */
export interface Request {
  method: string;
  path: string;
  query?: Query;
  headers?: Record<string, string>;
  body?: Uint8Array;
  /** Limits an attempt, for a response that is useless if late. */
  timeout?: number;
  /** Whether `timeout` grows after timeouts at the endpoint, up to the client's. */
  backsOff?: boolean;
  /** Replaces the client's deadline. */
  deadline?: number;
  /** When the deadline ends an attempt. The transport sets it. */
  cutoff?: number;
  /** How long the server may hold the request in a queue. */
  wait?: number;
  /** The cluster that issued the request's revision, cursor, lease or fence. */
  origin?: string;
}

export interface ResponseHeaders {
  get(name: string): string | null;
  has(name: string): boolean;
}

/** The part of `Response` that the client uses. */
export interface HttpResponse {
  status: number;
  ok: boolean;
  headers: ResponseHeaders;
  body: { getReader(): { read(): Promise<{ value?: Uint8Array }> } } | null;
  text(): Promise<string>;
  json(): Promise<unknown>;
}

/** A request for a key or a lock. Names with dot segments go in the query, because URLs normalize them. */
export function named(method: string, route: Route, name: Key, query: Query = {}): Request {
  if (!/(^|\/)\.\.?(\/|$)/.test(keyText(name))) return { method, path: `/v1/${route}/${percentEncode(name)}`, query };
  return { method, path: `/v1/${route}/`, query: { [route === "locks" ? "name" : "key"]: name, ...query } };
}

export function putRequest(key: Key, value: Value, { ttl, lease, keepLifetime, contentType }: ValueOptions): Request {
  const [body, type] = encode(value);
  const request = named("PUT", "keys", key, {
    ttl: ttl === undefined ? undefined : duration(ttl),
    lease,
    keep_lifetime: keepLifetime ? "true" : undefined,
  });
  return { ...request, body, headers: { "content-type": contentType ?? type } };
}

/** Keys that begin with the time are adjacent in the server's B-tree, so it writes fewer pages. */
const newIdempotencyKey = () =>
  [Math.floor(Date.now() / 1000), ...crypto.getRandomValues(new Uint32Array(3))]
    .map((part) => part.toString(16).padStart(8, "0"))
    .join("");

export function asWrite(request: Request, idempotencyKey?: string): Request {
  const key = idempotencyKey || newIdempotencyKey();
  return { ...request, headers: { ...request.headers, "idempotency-key": key } };
}

export function target(request: Request, timeout: string): string {
  const pairs = Object.entries({ ...request.query, timeout } as Query).flatMap(([name, value]) =>
    value === undefined || value === null ? [] : `${name}=${typeof value === "number" ? value : percentEncode(value)}`,
  );
  return `${request.path}?${pairs.join("&")}`;
}

/** What decides the scheme of a bare HOST:PORT. */
interface SchemeHints {
  hasTls?: boolean;
  hasCredential?: boolean;
  /** The URLs of a context, which keep their scheme. */
  saved?: readonly string[];
}

function isLoopback(url: string): boolean {
  return URL.canParse(url) && /^(localhost|127(\.\d+){3}|\[::1\])$/.test(new URL(url).hostname);
}

/** The scheme is https with TLS settings, or if a credential would cross the network. */
function withScheme(address: string, { hasTls, hasCredential, saved }: SchemeHints): string {
  const [secure, plain] = [`https://${address}`, `http://${address}`];
  if (hasTls || saved?.includes(secure)) return secure;
  return hasCredential && !saved?.includes(plain) && !isLoopback(plain) ? secure : plain;
}

export function nodeUrls(endpoints: string | readonly string[], hints: SchemeHints = {}): string[] {
  const texts = (typeof endpoints === "string" ? endpoints.split(",") : endpoints).map((text) => text.trim());
  return texts.filter(Boolean).map((given) => {
    if (given.includes("@")) throw new ConfigError("an endpoint must not contain a user or password; use a token");
    let url = given.replace(/\/+$/, "").replace(/^\w+:\/\//, (start) => start.toLowerCase());
    if (/^[^/]*:\d+$/.test(url)) url = withScheme(url.replace(/^:/, "127.0.0.1:"), hints);
    if (/^https?:\/\/[^?#]+$/.test(url) && URL.canParse(url)) return url;
    throw new ConfigError(`endpoint "${given}" is neither http(s)://HOST:PORT nor HOST:PORT`);
  });
}

/** The token command has failed, as it may in any outage of the network. */
export class TokenUnavailableError extends ConfigError {}

export function checkedToken(token: unknown): string {
  if (typeof token !== "string") throw new ConfigError(`the token must be a string, not ${typeof token}`);
  if (/[^!-~]/.test(token.trim())) throw new ConfigError("the token contains spaces or characters that are not ASCII");
  return token.trim();
}

export function clusterIds(headers: ResponseHeaders, name: string): string[] {
  return (headers.get(name) ?? "").split(/\s*,\s*/).filter((id) => /^[0-9a-f]{32}$/.test(id));
}

export function clusterOf(headers: ResponseHeaders): string | undefined {
  return clusterIds(headers, "mmapd-cluster")[0];
}

/** A reused connection was closed before the response began. */
export class StaleConnectionError extends Error {}

/** `fetch` wraps the system's error on Node.js, and hides it in browsers. */
function systemError(error: unknown): { name?: string; message?: string; code?: unknown; syscall?: string } {
  return (error as Error | undefined)?.cause ?? error ?? {};
}

export function isTlsFailure(error: unknown): boolean {
  return /CERT|SIGNATURE|UNKNOWN_CA/.test(String(systemError(error).code));
}

/** How OpenSSL, BoringSSL and rustls report a response in plain HTTP. */
const NOT_TLS = /WRONG.VERSION.NUMBER|PACKET.LENGTH.TOO.LONG|InvalidContentType/i;

export function transportError(url: string, cause: unknown, attempt: Scope): MmapdError {
  const { name, message, code, syscall } = systemError(attempt.isExpired ? attempt.signal.reason : cause);
  const why = message || code || cause;
  // Deno lacks a permission.
  if (name === "NotCapable") return new ConfigError(`${url}: ${why}`, { cause });
  if (isTlsFailure(cause)) {
    return new ConfigError(`TLS verification failed for ${url}: ${why}; check \`cacert\` or MMAPD_CACERT`, { cause });
  }
  if (NOT_TLS.test(`${code} ${message}`)) {
    const remedy = `for a node without TLS, use ${url.replace("https:", "http:")}`;
    return new ConfigError(`the TLS handshake with ${url} failed: the response is not TLS; ${remedy}`, { cause });
  }
  const error = new UnavailableError(`${url}: ${why}`, { cause });
  const isUnsent = /ECONNREFUSED|ENOTFOUND|EAI_AGAIN|CONNECT_TIMEOUT/i.test(`${code} ${message}`);
  error.mayHaveApplied = !isUnsent && syscall !== "connect";
  error.isHung = attempt.isExpired || /CONNECT_TIMEOUT/.test(String(code));
  return error;
}

/** The same error in another class. */
export function recast(error: MmapdError, Kind: typeof MmapdError): MmapdError {
  const other = new Kind(error.message);
  return Object.assign(other, error, { name: other.name });
}

/** Users see it as `CompactedError`, so that existing handlers list again. */
export class OtherClusterError extends errors.CompactedError {}

const BY_CODE: Record<string, typeof MmapdError> = {
  "not-found": errors.NotFoundError,
  conflict: errors.ConflictError,
  "still-queued": errors.ConflictError,
  "precondition-failed": errors.PreconditionFailedError,
  compacted: errors.CompactedError,
  "other-cluster": OtherClusterError,
  "superseded-cluster": UnavailableError,
  unauthenticated: errors.UnauthenticatedError,
  forbidden: errors.ForbiddenError,
};

/** A proxy would reject these requests again, for their size. */
const TOO_LARGE = [413, 414, 431];

/** `hasWorked` says whether a node has responded at this URL. If so, a foreign response comes from a proxy. */
export function responseError(url: string, response: HttpResponse, body: string, hasWorked: boolean): MmapdError {
  const { status } = response;
  let error: MmapdError;
  if (response.headers.get("content-type")?.startsWith("application/problem+json") && body.includes("urn:mmapd:")) {
    const { code, detail, outcome, retryable, request_id, ...problem }: Schema["Problem"] = JSON.parse(body);
    const reason = problem.reason ?? undefined;
    // An unknown route must not pass for a missing key.
    if (reason === "route") return new ConfigError(`${url}: ${detail}; correct the endpoint's path`);
    const Rejection = reason === "bound" ? errors.BoundFailedError : (BY_CODE[code] ?? MmapdError);
    const Kind = retryable || outcome === "unknown" ? UnavailableError : Rejection;
    error = Object.assign(new Kind(`${code}: ${detail}`), { code, reason, requestId: request_id });
    error.cluster = clusterOf(response.headers);
    error.mayHaveApplied = outcome === "unknown";
    if (error instanceof errors.BoundFailedError) {
      error.key = keyText(problem.key ?? fromBase64(problem.key_b64 ?? ""));
      error.value = countOf(problem);
      error.ttl = problem.ttl ? millisecondsOf(problem.ttl) : undefined;
    }
  } else {
    const isTransient = status >= 500 || status === 429 || (hasWorked && !TOO_LARGE.includes(status));
    error = new (isTransient ? UnavailableError : ConfigError)(
      `${url} responded with ${status}, and not as an mmapd node`,
    );
    error.mayHaveApplied = isTransient || response.ok;
  }
  error.status = status;
  // After other errors, another node may succeed at once.
  if (error instanceof UnavailableError && status === 429) {
    error.retryAfter = 1000 * Number(response.headers.get("retry-after")) || 0;
  }
  return error;
}
