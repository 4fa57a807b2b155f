import type { Bytes } from "../bytes";
import { type Api, named, statusOf } from "./http";
import { ask } from "./session";

/** What the cluster has stored under a key now, by a linearizable read. undefined: nothing. */
export async function current(key: Bytes): Promise<Api["Envelope"] | undefined> {
  try {
    const [text] = await ask({ path: named("keys", key) });
    return JSON.parse(text);
  } catch (error) {
    if (statusOf(error) === 404) return undefined;
    throw error;
  }
}

/** The exact id of a lease. JavaScript rounds the large ones that clients of etcd may choose. */
export const leaseOf = (it?: Pick<Api["Envelope"], "lease" | "lease_text"> | null): string | undefined =>
  it?.lease_text ?? it?.lease?.toString();
