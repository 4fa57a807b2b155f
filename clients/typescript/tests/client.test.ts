// The installed package against a real node. The process exits only if the client leaves nothing running.

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import * as mmapd from "mmapd";
import { Client, Compare, Op } from "mmapd";
import { startNode } from "mmapd/testing";
import { withNode } from "./support.js";

const read = async (url: string) => (await fetch(url)).json();

withNode("keys and values", async (db) => {
  const bytes = new Uint8Array([0, 255]);
  const keys = ["a/../b", "..", "/a//b/", "a b+%2F?#&;\\\0\n", "\ufeff\u00e4\u{1f480}", new Uint8Array([255, 254])];
  for (const key of keys) await db.put(key, bytes);
  for (const key of keys) assert.deepEqual((await db.get(key))?.value, bytes);
  const listed = await db.list();
  assert.equal(listed.size, keys.length);
  for (const key of listed.keys()) assert.ok(await db.delete(key));
  assert.equal(await db.get(".."), undefined);

  const first = await db.put("a", { n: [1, null] }, { ifRevision: 0 });
  await db.put("a", "\u00e4", { ifRevision: first });
  assert.equal((await db.get("a"))?.text(), "\u00e4");
  assert.deepEqual((await db.get("a", { revision: first }))?.json(), { n: [1, null] });
  for (const ifRevision of [0, first]) {
    await assert.rejects(db.put("a", 1, { ifRevision }), { name: "PreconditionFailedError", mayHaveApplied: false });
  }
  await assert.rejects(db.deletePrefix(""), { code: "bad-request" });
  await assert.rejects(db.put("a", Number.NaN), TypeError);
});

withNode("arguments that no compiler has checked", async (db, url) => {
  for (const call of [db.get, db.list, db.deletePrefix, db.watch, db.watchKey, db.cache, db.lock, db.observe]) {
    for (const key of [5, null, { prefix: "a" }]) {
      await assert.rejects(Reflect.apply(call, db, [key]), /TypeError: a key must be/);
    }
  }
  for (const value of [new Map(), { nested: new Set() }, Promise.resolve(1)]) {
    await assert.rejects(db.put("a", value), /JSON cannot represent/);
  }
  await assert.rejects(db.txn({ if: [Compare.exists("a")], run: [Op.put("a", 1)] } as never), /no `if`/);
  await assert.rejects(db.elect("a", undefined as never), TypeError);
  await assert.rejects(db.put("a", 1, { lease: {} as never }), TypeError);
  assert.throws(() => mmapd.connect({ endpoint: url } as never), /no option `endpoint`/);
  await using other = mmapd.connect(url);
  await other.put("b", 1, { lease: null as never });
  assert.deepEqual([...(await db.list()).keys()], ["b"]);
});

withNode("listings span pages at one revision", async (db) => {
  for (const name of "abcd") await db.put(`big/${name}`, "x".repeat(600_000));
  assert.equal((await db.list("big/")).size, 4);
  const keys = [];
  for await (const { key } of db.scan("big/", { reverse: true })) {
    keys.push(key);
    await db.deletePrefix("big/");
  }
  assert.deepEqual(keys, ["big/d", "big/c", "big/b", "big/a"]);
});

withNode("transactions and updates", async (db) => {
  await db.put("stock", 3);
  const when = [Compare.value("stock", "==", 3), Compare.exists("sold", false)];
  const sale = { when, run: [Op.delete("stock"), Op.put("sold", 1)], otherwise: [Op.getPrefix("s")] };
  assert.equal((await db.txn(sale)).results[0]?.deleted, 1);
  assert.equal((await db.txn(sale)).results[0]?.entries[0]?.key, "sold");
  {
    await using lease = await db.lease();
    await db.put("n", 0, { lease: lease.id });
    await Promise.all(Array.from({ length: 15 }, () => db.update<number>("n", (n = 0) => n + 1)));
    assert.equal((await db.get("n"))?.json(), 15);
  }
  assert.equal(await db.get("n"), undefined);
});

withNode("a write whose response is lost applies once", async (db, url) => {
  let losses = 1;
  const lossy = async (to: string, init: RequestInit) => {
    const response = await fetch(to, init);
    if (losses-- <= 0) return response;
    await response.text();
    throw new TypeError("connection reset");
  };
  await new Client({ endpoints: url, fetch: lossy }).put("a", 1, { ifRevision: 0 });
  losses = 1;
  const before = Math.floor(Date.now() / 1000);
  const error = await new Client({ endpoints: url, fetch: lossy, deadline: 0 }).put("a", 2).catch((error) => error);
  assert.ok(error instanceof mmapd.UnavailableError && error.mayHaveApplied);
  const generatedAt = Number.parseInt(error.idempotencyKey?.slice(0, 8) ?? "", 16);
  assert.ok(before <= generatedAt && generatedAt <= Date.now() / 1000, "the key begins with the time");
  await db.put("a", 2, { idempotencyKey: error.idempotencyKey });
  assert.equal((await db.get("a"))?.version, 2);
  await assert.rejects(new Client({ endpoints: `${url}/kv` }).get("a"), mmapd.ConfigError);
});

test("a write that reached no node was not applied", async () => {
  const node = await startNode();
  await node.close();
  const db = new Client({ endpoints: node.url, deadline: 0 });
  await assert.rejects(db.put("a", 1), { name: "UnavailableError", mayHaveApplied: false });
  await assert.rejects(startNode({ binary: "./missing" }), mmapd.ConfigError);
});

withNode("watches and caches", async (db, url) => {
  const first = await db.put("c/a", 1);
  const cache = await db.cache("c/");
  const before = cache.snapshot();
  const stop = new AbortController();
  const watch = await db.watch("c/", { signal: stop.signal });
  const { revision } = await db.txn({
    run: [Op.delete("c/a"), Op.put("c/b", "\u20ac".repeat(99_999)), Op.put("d", 1)],
  });
  const { value } = await watch.next();
  assert.deepEqual(
    value?.changes.map(({ key, entry }) => `${key} ${!!entry}`),
    ["c/a false", "c/b true"],
  );
  assert.equal(watch.revision, revision);
  await cache.waitFor(revision);
  assert.deepEqual([...cache], [...(await db.list("c/"))]);
  assert.deepEqual([...before.keys()], ["c/a"]);

  const next = watch.next();
  stop.abort(new Error("stopped"));
  await assert.rejects(next, /stopped/);
  await fetch(`${url}/v1/history?before=${revision}`, { method: "DELETE" });
  await assert.rejects(db.watch("", { after: first - 1 }), mmapd.CompactedError);
  const open = (await db.watch()).next();
  await db.close();
  assert.ok((await open).done);
});

test("a cache lists again if the data was replaced", { timeout: 60_000 }, async () => {
  await using node = await startNode();
  await using empty = await startNode({ env: { MMAPD_WATCH__PROGRESS: "50ms" } });
  await using db = new Client({ endpoints: [node.url, empty.url], idleTimeout: 1000 });
  await db.put("a", 1);
  const cache = await db.cache("");
  assert.equal(cache.size, 1);
  await node.close();
  while (cache.size) await sleep(10);
});

withNode("locks are exclusive and fence writes", async (db, url) => {
  const name = "a;b/..";
  const first = await db.withLock(name, async (held) => {
    await held.put("last", 1);
    await assert.rejects(held.put("last", 2, { ifRevision: 0 }), { name: "PreconditionFailedError" });
    for (const timeout of [0, 50]) await assert.rejects(db.lock(name, { timeout }), mmapd.ConflictError);
    assert.ok(!held.lost);
    return held;
  });
  assert.ok((await db.lock(name, { timeout: 0 })).token > first.token);
  await assert.rejects(first.put("last", 3), mmapd.LockLostError);
  const waiting = assert.rejects(db.lock(name), mmapd.ClosedError);
  await db.close();
  await waiting;
  assert.deepEqual((await read(`${url}/v1/locks`)).locks, []);
  await assert.rejects(db.get("last"), mmapd.ClosedError);
});

withNode("a lock request that is aborted at any point leaves nothing", async (db, url) => {
  await db.withLock("taken", async () => {
    for (let delay = 0; delay < 40; delay += 2) {
      const options = { ttl: 600_000, signal: AbortSignal.timeout(delay) };
      const free = db.withLock("free", () => {}, options).catch((error) => assert.equal(error.name, "TimeoutError"));
      await Promise.all([assert.rejects(db.lock("taken", options), { name: "TimeoutError" }), free]);
    }
  });
  assert.deepEqual((await read(`${url}/v1/locks`)).locks, []);
});

withNode("elections are observed", async (db) => {
  await using leaders = await db.observe("leader");
  const next = async () => (await leaders.next()).value?.text();
  assert.equal(await next(), undefined);
  const first = await db.elect("leader", "a");
  const second = db.elect("leader", "b");
  assert.equal(await next(), "a");
  await first.close();
  assert.deepEqual([await next(), await next()], [undefined, "b"]);
  await second;
});

withNode("a registration returns after its lease is gone", async (db, url) => {
  const registration = await db.register("web/1", "here", { ttl: 1000 });
  await fetch(`${url}/v1/leases/${(await db.get("web/1"))?.lease}`, { method: "DELETE" });
  while (!(await db.get("web/1"))) await sleep(10);
  await registration.close();
  assert.equal(await db.get("web/1"), undefined);
});

withNode("a registration is active again once its key is restored", async (db) => {
  const registration = await db.register("web/1", "here", { ttl: 5000 });
  const lease = (await db.get("web/1"))?.lease;
  await db.delete("web/1");
  while (!registration.error) await sleep(10);
  assert.equal(registration.active, false);
  await db.put("web/1", "here", { lease });
  while (!registration.active) await sleep(10);
  assert.equal(registration.error, undefined);
});

test("a context is used only for its endpoints", async (t) => {
  const home = mkdtempSync(`${tmpdir()}/mmapd-`);
  t.after(() => rmSync(home, { recursive: true }));
  const one = { endpoints: ["http://127.0.0.1:1", "http://127.0.0.1:2"], ca: "", token: "saved" };
  mkdirSync(`${home}/mmapd`);
  writeFileSync(`${home}/mmapd/contexts.json`, JSON.stringify({ current: "one", contexts: { one } }));
  process.env.XDG_CONFIG_HOME = home;
  for (const name of ["ENDPOINTS", "CONTEXT", "TOKEN", "CACERT", "CERT", "KEY"]) process.env[`MMAPD_${name}`] = "";
  const sent = async (endpoints?: string) => {
    let seen = "";
    const fetch = async (url: string, init: RequestInit) => {
      seen = `${new URL(url).port} ${new Headers(init.headers).get("authorization")}`;
      return new Response("{}", { headers: { "mmapd-node": "1" } });
    };
    await mmapd.connect({ endpoints, fetch }).put("a", 1);
    return seen;
  };
  assert.equal(await sent(), "1 Bearer saved");
  assert.equal(await sent("127.0.0.1:2"), "2 Bearer saved");
  assert.equal(await sent("127.0.0.1:2,127.0.0.1:3"), "2 null");
  process.env.MMAPD_TOKEN = "given\r\n";
  assert.equal(await sent(), "1 Bearer given");
  process.env.MMAPD_CONTEXT = "one";
  await assert.rejects(sent(":3"), /outside of context/);
  await assert.rejects(sent("db1"), /HOST:PORT/);
});
