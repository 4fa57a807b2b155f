// The application that harness.py describes.

import assert from "node:assert/strict";
import { env } from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { type Client, connect, type Lock } from "mmapd";

const prefix = env.HOST_PREFIX;
assert.ok(prefix && env.MMAPD_ENDPOINTS, "run this through tests.e2e.clients.hosts");

async function readUsers(db: Client, count: number): Promise<void> {
  const read = async (n: number) => {
    const entry = await db.get(`${prefix}users/${n}`);
    assert.equal(`${entry?.key} ${entry?.text()}`, `${prefix}users/${n} ${n}`);
  };
  await Promise.all(Array.from({ length: count }, (_, n) => read(n % 100)));
}

async function worker(id: number): Promise<void> {
  await using db = connect();
  const config = await db.cache(`${prefix}config/`);
  const increment = async (held: Lock) => {
    const counter = await db.get(`${prefix}counter`);
    await held.put(`${prefix}counter`, Number(counter?.text()) + 1);
  };
  for (let rounds = 1; ; rounds++) {
    const phase = config.get(`${prefix}config/phase`)?.text();
    await readUsers(db, 10);
    await db.withLock(`${prefix}lock`, increment);
    await db.put(`${prefix}workers/${id}`, { rounds, phase });
    if (phase === "stop") return;
    await sleep(100);
  }
}

/** Runtimes differ in how they verify certificates, abort requests and limit connections. */
async function checkConnections(): Promise<void> {
  const { MMAPD_CACERT } = env;
  env.MMAPD_CACERT = "";
  await using untrusting = connect();
  env.MMAPD_CACERT = MMAPD_CACERT;
  await assert.rejects(untrusting.get(`${prefix}counter`), { name: "ConfigError" });

  await using db = connect();
  await using held = await db.lock(`${prefix}taken`);
  await assert.rejects(db.lock(held.name, { signal: AbortSignal.timeout(100) }), { name: "TimeoutError" });
  // Bun's `fetch` stalls after 256 open requests.
  for (let n = 0; n < 260; n++) await db.watch(`${prefix}idle/`);
  await readUsers(db, 1);
}

export async function rounds(): Promise<void> {
  await checkConnections();
  await Promise.all([1, 2].map(worker));
}

export async function burst(): Promise<void> {
  await using db = connect();
  const ttl = 5000;
  await using _held = await db.lock(`${prefix}lock`, { ttl });
  // The bursts outlast the TTL, however fast the machine is.
  const end = Date.now() + ttl;
  while (Date.now() < end) await readUsers(db, 10_000);
}
