// The options of a client, and those that all calls share.

import type { Logger } from "./log.js";

/** All times are in milliseconds. */
export interface ClientOptions {
  /** The URLs of one cluster's nodes. With a token, HOST:PORT means https unless the host is loopback. */
  endpoints: string | readonly string[];
  /** A function is called before each attempt, so it should cache the token. If it throws, the attempt is retried. */
  token?: string | (() => string | Promise<string>);
  /** Limits one attempt at one node. The default is 5 s, and the maximum the server's `limits.max_timeout`. */
  timeout?: number;
  /** No retry starts after this time. The default is 30 s. */
  deadline?: number;
  /** A watch leaves a node that is silent for so long. The default is 30 s. It must exceed the server's `watch.progress`. */
  idleTimeout?: number;
  /** Further requests wait in a queue, except those of leases, locks and watches. The default is 32. */
  maxConnections?: number;
  /** By default, warnings go to `console.warn`. */
  logger?: Logger;
  fetch?: (url: string, init: RequestInit) => Promise<Response>;
}

export interface CallOptions {
  /** Cancels the call, which then rejects with the signal's reason. A cancelled write may still be applied. */
  signal?: AbortSignal;
}

export interface RequestOptions extends CallOptions {
  /** Replaces the client's `deadline`, and also ends a running attempt. The call then fails with `UnavailableError`. */
  timeout?: number;
}

/** `context` and the paths do not work in browsers. The files are read again when they change. */
export interface ConnectOptions extends Partial<ClientOptions> {
  /** A context of `mmapctl login` other than the current one. */
  context?: string;
  /** A file that contains the token. `token` takes precedence. */
  tokenFile?: string;
  /** The only CA to trust. */
  cacert?: string;
  /** A client certificate. */
  cert?: string;
  key?: string;
}

/** Options, or only the endpoints. */
export type Target = ConnectOptions | ClientOptions["endpoints"];

export const CLIENT_OPTIONS = "endpoints token timeout deadline idleTimeout maxConnections logger fetch";
const NAMES = `${CLIENT_OPTIONS} context tokenFile cacert cert key`.split(" ");

export function optionsOf(target: Target): ConnectOptions {
  if (typeof target === "string" || Array.isArray(target)) return { endpoints: target };
  // Ignoring a misnamed option could connect to the default cluster instead.
  const unknown = Object.keys(target).find((name) => !NAMES.includes(name));
  if (unknown) throw new TypeError(`there is no option \`${unknown}\`; the options are ${NAMES.join(", ")}`);
  return target as ConnectOptions;
}
