// Runs the commands of tests/e2e/clients/faults.py, which describes them.

import { once } from "node:events";
import { createInterface } from "node:readline";
import { type Cache, type Client, connect, type Lock, MmapdError } from "mmapd";

let db: Client;
let cache: Cache;
let held: Lock;

const seconds = () => Date.now() / 1000;

const commands = {
  async connect(endpoints: string) {
    await db?.close();
    db = connect({ endpoints, timeout: 2000, deadline: 120_000, idleTimeout: 3000 });
  },
  increment: (key: string) => db.update<number>(key, (n = 0) => n + 1),
  async register(key: string, ttl: number) {
    await db.register(key, "here", { ttl });
  },
  async cache(prefix: string) {
    cache = await db.cache(prefix);
  },
  snapshot() {
    const values = Object.fromEntries([...cache].map(([key, entry]) => [key, entry.text()]));
    return [cache.revision, seconds() - cache.age / 1000, values];
  },
  async lock(name: string, ttl: number) {
    held = await db.lock(name, { ttl });
    return [held.token, seconds()];
  },
  write: (key: string) => held.put(key, held.token),
  lost: () => held.lost,
  async "wait-lost"() {
    if (!held.signal.aborted) await once(held.signal, "abort");
    return seconds();
  },
  unlock: () => held.close(),
};

for await (const line of createInterface({ input: process.stdin })) {
  const [command, name, ttl]: [keyof typeof commands, string, number] = JSON.parse(line);
  try {
    console.log(JSON.stringify((await commands[command](name, ttl * 1000)) ?? null));
  } catch (error) {
    if (!(error instanceof MmapdError)) throw error;
    console.log(JSON.stringify({ error: error.code ?? error.message }));
  }
}
