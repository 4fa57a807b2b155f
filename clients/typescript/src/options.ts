// The options of a client, and those that all calls share.

import { type Logger, quote } from "./log.js";

/** All times are in milliseconds. */
export interface ClientOptions {
  /** The URLs of one cluster's nodes. With a token, HOST:PORT means https unless the host is loopback. */
  endpoints: string | readonly string[];
  /** A function is called before each attempt, so it should cache the token. If it throws, the attempt is retried. */
  token?: string | (() => string | Promise<string>);
  /** Limits one attempt at one node. The default is 5 s, and the maximum the server's `limits.max_timeout`. */
  timeout?: number;
  /** A request fails after this time, even during an attempt. The default is 30 s. 0 allows one whole attempt. */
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
  /** Replaces the client's `deadline`, and includes the wait for a connection. The call then fails with `UnavailableError`. */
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

const CLIENT_OPTIONS = "endpoints token timeout deadline idleTimeout maxConnections logger fetch";
const NAMES = `${CLIENT_OPTIONS} context tokenFile cacert cert key`.split(" ");

export function optionsOf(target: Target): ConnectOptions {
  if (typeof target === "string" || Array.isArray(target)) return { endpoints: target };
  // Ignoring a misnamed option could connect to the default cluster instead.
  const unknown = Object.keys(target).find((name) => !NAMES.includes(name));
  if (unknown) throw new TypeError(`there is no option \`${unknown}\`; the options are ${NAMES.join(", ")}`);
  return target as ConnectOptions;
}

/** Reads ignore these, so that a caller can spread one object into reads and writes. */
const OF_WRITES = "ifRevision idempotencyKey ttl lease keepLifetime contentType min max timeout".split(" ");
/** Any call accepts these while they are undefined. */
const OPTIONAL = [
  ...NAMES,
  ...OF_WRITES.filter((name) => name !== "ifRevision"),
  ..."signal revision consistency start end limit reverse keysOnly before after previous".split(" "),
  ..."onChange onError staleStart fallback schema allowEmpty owner strict onLost etcd any".split(" "),
];

export type Access = "read" | "write";

/** Throws if a call would ignore an option. `known` has the call's option names, separated by spaces. */
export function checkOptions(call: string, access: Access, options: object, known: string): void {
  if (typeof options !== "object")
    throw new TypeError(`${call} takes its options as an object, not a ${typeof options}`);
  const names = known.split(" ").filter(Boolean);
  for (const [name, value] of Object.entries(options)) {
    if (access === "read" && OF_WRITES.includes(name)) continue;
    if (!names.includes(name) && !(value === undefined && OPTIONAL.includes(name)))
      throw new TypeError(`${call} has no option ${quote(name)}; its options are ${names.join(", ")}`);
    if (name === "ifRevision" && value === undefined) {
      const remedy = "pass 0 for a key that must not exist, or omit the option";
      throw new TypeError(`\`ifRevision\` is undefined, so ${call} would be unconditional; ${remedy}`);
    }
  }
}

export function checkedClientOptions(options: ClientOptions): ClientOptions {
  checkOptions("Client", "write", options, CLIENT_OPTIONS);
  return options;
}
