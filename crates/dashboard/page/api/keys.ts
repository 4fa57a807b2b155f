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
