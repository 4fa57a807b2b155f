// What an application needs on its request path: its own timeouts, lifetimes, and locks on any key.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { ConflictError, LockLostError, NotFoundError } from "mmapd";
import { client, startProxy, until, withNode } from "./support.js";

const HOUR = 3_600_000;

withNode("only a cancelled call at a silent node moves later calls", async (_, url) => {
  using proxy = await startProxy(url);
  await using db = client([proxy.url, url], { timeout: 60_000, deadline: 600_000 });
  await using watch = await db.watch();
  await db.lock("taken", { ttl: HOUR });
  const cancel = async (call: (signal: AbortSignal) => Promise<unknown>, meanwhile?: () => Promise<unknown>) => {
    const [controller, before] = [new AbortController(), proxy.requests.length];
    const rejected = assert.rejects(call(controller.signal), { name: "AbortError" });
    await until(() => proxy.requests.slice(before).some((path) => proxy.ignored?.test(path)));
    await Promise.all([sleep(150), meanwhile?.()]);
    controller.abort();
    await rejected;
  };
  proxy.ignored = /slow|taken/;
  const read = (signal: AbortSignal) => db.get("slow", { signal });
  await cancel((signal) => db.lock("taken", { signal }));
  await cancel(read, () => db.get("quick"));
  await cancel(read);
  const requests = proxy.requests.length;
  await db.put("slow", 1);
  for await (const { changes } of watch) {
    assert.deepEqual([changes[0]?.key, proxy.requests.length, proxy.watches.length], ["slow", requests, 1]);
    break;
  }
});

withNode("the deadline ends an attempt unless it is zero", async (_, url) => {
  using proxy = await startProxy(url);
  proxy.ignored = /slow/;
  await using hasty = client(proxy.url, { timeout: HOUR, deadline: 300 });
  await assert.rejects(hasty.put("slow", 1), { name: "UnavailableError" });
  for (const path of proxy.requests.splice(0)) assert.ok(Number.parseInt(path.split("timeout=")[1] ?? "", 10) <= 240);
  await using once = client(proxy.url, { deadline: 0 });
  await once.get("a");
  assert.ok(proxy.requests.includes("/v1/keys/a?timeout=5000ms"));
});

withNode("lifetimes can be read, restarted and kept", async (db) => {
  const team = db.scoped("team/");
  assert.equal(await team.touch("session", HOUR), undefined);
  await assert.rejects(team.put("session", 1, { keepLifetime: true }), NotFoundError);
  const revision = await team.put("session", "x".repeat(100_000), { ttl: HOUR });
  assert.ok(((await team.get("session"))?.ttl ?? Number.NaN) <= HOUR);
  const touched = await team.touch("session", 2 * HOUR);
  assert.deepEqual([touched?.key, touched?.revision, touched?.value.length], ["session", revision, 100_000]);
  await team.put("session", 2, { keepLifetime: true });
  const kept = await team.get("session");
  assert.ok(kept?.json() === 2 && Math.min(kept.ttl ?? 0, touched?.ttl ?? 0) > HOUR);
  await assert.rejects(team.put("session", 3, { keepLifetime: true, ttl: HOUR }), /cannot be combined/);
});

withNode("a job of a backlog takes three requests", async (db, url) => {
  const names = ["jobs/../1", `jobs/2;\n${"é".repeat(1000)}`, "jobs/\udcff"];
  for (const name of names) await db.put(`team/${name}`, [name]);
  using proxy = await startProxy(url);
  await using counted = client(proxy.url);
  const team = counted.scoped("team/");
  for (const name of names) {
    await using job = await team.lock("jobs/", { any: true, ttl: HOUR });
    assert.deepEqual([job.name, job.entry.key, job.entry.json()], [name, name, [name]]);
    assert.ok(await job.delete(job.name, { ifRevision: job.entry.revision }));
  }
  assert.equal(proxy.requests.length, 3 * names.length);
  for (const timeout of [0, 50]) await assert.rejects(team.lock("jobs/", { any: true, timeout }), ConflictError);
  await assert.rejects(team.lock("jobs/", { any: true, etcd: true }), TypeError);
  assert.deepEqual(((await (await fetch(`${url}/v1/leases`)).json()) as { leases: [] }).leases, []);
});

withNode("a lost response takes no second slot, and the release reports a loss", async (db, url) => {
  for (const slot of [1, 2]) await db.put(`slots/${slot}`, "");
  using proxy = await startProxy(url);
  await using lossy = client(proxy.url);
  proxy.drops = 2;
  {
    await using first = await lossy.lock("slots/", { any: true, ttl: HOUR });
    await using second = await lossy.lock("slots/", { any: true, ttl: HOUR, timeout: 0 });
    assert.deepEqual([first.name, second.name], ["slots/1", "slots/2"]);
    proxy.drops = 1;
  }
  const evicted = lossy.withLock(
    "slots/",
    ({ name, token }) => fetch(`${url}/v1/locks/${name}?token=${token}`, { method: "DELETE" }),
    { any: true, ttl: HOUR },
  );
  await assert.rejects(evicted, LockLostError);
});

withNode("a waiter gets a new key, and a cancelled call keeps none", async (db, url) => {
  const controller = new AbortController();
  const paths: string[] = [];
  let cancels = false;
  let resume = () => {};
  const resumed = new Promise<void>((resolve) => {
    resume = resolve;
  });
  await using worker = client(url, {
    async fetch(path, init) {
      paths.push(path);
      if (controller.signal.aborted) await resumed;
      const response = await fetch(path, init);
      if (cancels) controller.abort();
      init.signal?.throwIfAborted();
      return response;
    },
  });
  const waiting = worker.lock("jobs/", { any: true, ttl: HOUR });
  await until(() => paths.length >= 3);
  await db.put("jobs/1", "first");
  const job = await waiting;
  assert.equal(job.entry.text(), "first");
  await job.close();
  cancels = true;
  await assert.rejects(worker.lock("jobs/", { any: true, ttl: HOUR, signal: controller.signal }), {
    name: "AbortError",
  });
  // The caller has not waited for the cleanup, but closing does.
  resume();
  await worker.close();
  await (await db.lock("jobs/", { any: true, timeout: 0 })).close();
});

withNode("a failed call keeps no key", async (db, url) => {
  await db.put("jobs/1", "");
  let drops = 1;
  const once = client(url, {
    deadline: 0,
    timeout: 60_000,
    async fetch(path, init) {
      const response = await fetch(path, init);
      if (drops-- > 0) throw new TypeError("fetch failed");
      return response;
    },
  });
  await assert.rejects(once.lock("jobs/", { any: true, ttl: HOUR }), { name: "UnavailableError" });
  await once.close();
  await (await db.lock("jobs/", { any: true, timeout: 0 })).close();
});
