// Tokens and certificates in files, which may be replaced while the client runs.

import { createPrivateKey, X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import { createSecureContext, type SecureContext } from "node:tls";
import { ConfigError } from "./errors.js";
import type { Log } from "./log.js";
import { checkedToken } from "./protocol.js";
import { now } from "./time.js";

const CHECK_INTERVAL = 1000;

export function read(path: string): string {
  try {
    return readFileSync(path, "utf8").replace(/^\ufeff/, "");
  } catch (cause) {
    throw new ConfigError(`cannot read ${path}: ${(cause as Error).message}`, { cause });
  }
}

type Texts = (string | undefined)[];

/** A value that follows the contents of files. While they are missing or invalid, it keeps its last state. */
export class Reloading<T> {
  readonly #paths: Texts;
  readonly #parse: (texts: Texts) => T;
  readonly #log: Log;
  #texts: Texts;
  #value: T;
  #checkedAt = now();
  #isFailing = false;

  constructor(paths: Texts, log: Log, parse: (texts: Texts) => T) {
    // The process may change its directory later.
    this.#paths = paths.map((path) => (path ? resolve(path) : undefined));
    this.#parse = parse;
    this.#log = log;
    this.#texts = this.#read();
    this.#value = parse(this.#texts);
  }

  get(): T {
    return now() - this.#checkedAt >= CHECK_INTERVAL ? this.reload() : this.#value;
  }

  reload(): T {
    this.#checkedAt = now();
    try {
      const texts = this.#read();
      if (texts.some((text, at) => text !== this.#texts[at])) this.#value = this.#parse(texts);
      this.#texts = texts;
      this.#isFailing = false;
    } catch (error) {
      if (!this.#isFailing) this.#log.warn(`keeping the previous credentials: ${(error as Error).message}`);
      this.#isFailing = true;
    }
    return this.#value;
  }

  #read(): Texts {
    return this.#paths.map((path) => path && read(path));
  }
}

export function tokenFromFile(path: string, log: Log): Reloading<string> {
  return new Reloading([path], log, ([text]) => {
    if (!text?.trim()) throw new ConfigError(`the token file ${path} is empty`);
    return checkedToken(text);
  });
}

/** Node.js uses the context, which saves parsing for each connection. Other runtimes may need the PEM texts. */
export interface Tls {
  secureContext: SecureContext;
  ca?: string;
  cert?: string;
  key?: string;
}

export function tlsFromFiles(
  paths: { cacert?: string; cert?: string; key?: string },
  savedCa: string | undefined,
  log: Log,
): Reloading<Tls> {
  if (paths.key && !paths.cert)
    throw new ConfigError("a private key needs a client certificate; set `cert` or MMAPD_CERT");
  return new Reloading([paths.cacert, paths.cert, paths.key], log, ([ca = savedCa || undefined, cert, key = cert]) => {
    try {
      // `createSecureContext` ignores a CA that it cannot parse.
      if (ca !== undefined) new X509Certificate(ca);
    } catch (cause) {
      throw new ConfigError(`cannot load a PEM CA certificate from ${paths.cacert || "the context"}`, { cause });
    }
    try {
      // It also ignores an empty certificate or key.
      if (cert !== undefined) new X509Certificate(cert);
      if (key !== undefined) createPrivateKey(key);
      return { secureContext: createSecureContext({ ca, cert, key }), ca, cert, key };
    } catch (cause) {
      const files = `${paths.cert} with the key ${paths.key || paths.cert}`;
      throw new ConfigError(`cannot load the client certificate ${files}: ${cause}`, { cause });
    }
  });
}
