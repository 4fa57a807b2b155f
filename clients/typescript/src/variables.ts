// Finds environment variables that look like ours, but are not read. mmapctl has the same rules.

import { ConfigError } from "./errors.js";
import type { Log } from "./log.js";

const SELECTORS = ["MMAPD_ENDPOINTS", "MMAPD_CONTEXT"];
const CREDENTIALS = ["TOKEN", "TOKEN_FILE", "TOKEN_COMMAND", "CACERT", "CERT", "KEY"].map((name) => `MMAPD_${name}`);
// No variable of the server, and none that Kubernetes injects for a Service, has one of these names.
const ADDRESS = /^MMAPD_(UR[LI]S?|ADDRS?|ADDRESS|HTTP_ADDR|HOSTS?|SERVERS?|CLUSTER)$/;
const warned = new Set<string>();

/** Whether this variable, or all of them, can be read. Otherwise Deno would throw or prompt. */
export function mayRead(variable?: string): boolean {
  const { Deno } = globalThis as { Deno?: { permissions?: { querySync?(what: object): Record<string, unknown> } } };
  const permission = Deno?.permissions?.querySync?.({ name: "env", ...(variable && { variable }) });
  return !permission || (permission.state === "granted" && !permission.partial);
}

/**
 * Throws if the saved context or the default endpoint would be used in place of a misspelt variable, and warns of any
 * other misspelt credential. Messages omit the values, which may contain a password.
 */
export function checkVariables(log: Log, uses: { givenCluster: boolean; savedCredential: boolean }): void {
  if (!mayRead()) return;
  for (const [name, value] of Object.entries(process.env)) {
    const intended = intendedBy(name);
    if (!value || !intended || intended === name) continue;
    if (SELECTORS.includes(intended)) {
      if (!uses.givenCluster)
        throw new ConfigError(`${name} does not select the cluster; set ${intended}, or unset ${name}`);
    } else if (uses.savedCredential && intended !== "MMAPD_CACERT") {
      throw new ConfigError(`${name} does not replace the context's credential; set ${intended}, or unset ${name}`);
    } else if (!(intended in process.env || warned.has(name))) {
      warned.add(name);
      log.warn(`${name} is ignored; set ${intended} instead`);
    }
  }
}

function intendedBy(variable: string): string | undefined {
  const name = variable.toUpperCase().replace("MMAPCTL_", "MMAPD_").replace("CMD", "COMMAND");
  if (ADDRESS.test(name)) return SELECTORS[0];
  return [...SELECTORS, ...CREDENTIALS].find((known) => isNear(known.replaceAll("_", ""), name.replaceAll("_", "")));
}

/** Whether at most one letter was added, dropped, replaced or swapped with the next. */
function isNear(one: string, other: string): boolean {
  if (one && one[0] === other[0]) return isNear(one.slice(1), other.slice(1));
  const swapped = other.charAt(1) + other.charAt(0) + other.slice(2);
  return [other, other.slice(1)].includes(one.slice(1)) || [other.slice(1), swapped].includes(one);
}
