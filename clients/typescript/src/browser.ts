// The entry point for browsers, and for other runtimes without the modules of Node.js.

import { Client, ConfigError } from "./index.js";
import { optionsOf, type Target } from "./options.js";

export * from "./index.js";

/** Creates a client. The default endpoint is the page's origin, whose server must forward `/v1/` to the cluster. */
export function connect(target: Target = {}): Client {
  const { context, tokenFile, cacert, cert, key, ...options } = optionsOf(target);
  if (context || tokenFile || cacert || cert || key) {
    throw new ConfigError("`context`, `tokenFile`, `cacert`, `cert` and `key` need Node.js");
  }
  return new Client({ ...options, endpoints: options.endpoints ?? globalThis.location?.origin ?? [] });
}
