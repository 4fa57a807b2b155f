// Lost locks and keys, hung nodes, proxies, bursts, and another cluster at the same address.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type Lock, LockLostError, UnavailableError } from "mmapd";
import { startNode } from "mmapd/testing";
import { client, startProxy, until, withNode } from "./support.js";

const evict = (url: string, held: Lock) =>
  fetch(`${url}/v1/locks/${held.name}?token=${held.token}`, { method: "DELETE" });

describe("faults", { concurrency: true }, () => {
  withNode("a deposed leader is told, and its key is deleted", async (db, url) => {
    const lost: Lock[] = [];
    const held = await db.elect("a", "me", { ttl: 4000, onLost: (lock) => lost.push(lock) });
    await evict(url, held);
    await until(async () => held.lost && !(await db.get("a")));
    assert.deepEqual(lost, [held]);
    assert.match(db.warnings.join("\n"), /^mmapd: the lock "a" was lost: LockLostError.*$/);
  });

  withNode("a strict block throws if its lock was lost", async (db, url) => {
    const strict = { strict: true, ttl: 600_000 };
    const released = await db.withLock("a", (held) => held, strict);
    assert.deepEqual(db.warnings, []);
    await assert.rejects(async () => {
      await using _again = released;
      assert.fail("the block ran");
    }, LockLostError);
    await assert.rejects(
      db.withLock("a", (held) => evict(url, held), strict),
      LockLostError,
    );
    await assert.rejects(async () => {
      await using held = await db.lock("a", strict);
      await evict(url, held);
    }, LockLostError);
    await assert.rejects(
      db.withLock("a", (held) => evict(url, held).then(() => assert.fail("own")), strict),
      /own/,
    );
    await db.withLock("a", (held) => evict(url, held), { strict: false });
    await assert.rejects(
      db.withLock("a", () => db.close(), strict),
      LockLostError,
    );
  });

  withNode("an unnoticed loss throws by default", async (db, url) => {
    await assert.rejects(
      db.withLock("a", (held) => evict(url, held), { ttl: 600_000 }),
      LockLostError,
    );
    await assert.rejects(async () => {
      await using held = await db.lock("b", { ttl: 600_000 });
      // Only the release finds this loss, so the listener cannot tell it from a release.
      held.signal.addEventListener("abort", () => held.lost);
      await evict(url, held);
    }, LockLostError);
    await assert.rejects(async () => {
      await using held = await db.elect("c", "me", { ttl: 4000 });
      const { signal } = held;
      await Promise.all([sleep(1, 0, { signal }), db.get("c", { signal }), fetch(`${url}/readyz`, { signal })]);
      assert.ok(!held.lost && !signal.aborted);
      await evict(url, held);
      await until(async () => !(await db.get("c")));
    }, LockLostError);
  });

  withNode("a handled loss does not throw", async (db, url) => {
    const ways: ((held: Lock) => Promise<unknown>)[] = [
      (held) => until(() => held.lost),
      (held) => until(() => held.signal.aborted),
      async ({ signal }) => signal.aborted || once(signal, "abort"),
      ({ signal }) => assert.rejects(sleep(600_000, 0, { signal })),
      ({ signal }) =>
        assert.rejects(
          until(() => signal.throwIfAborted()),
          LockLostError,
        ),
      (held) => assert.rejects(held.put("a", 1), LockLostError),
    ];
    const blocks = ways.map((see, n) =>
      db.withLock(`${n}`, (held) => evict(url, held).then(() => see(held)), { ttl: 4000 }),
    );
    await Promise.all(blocks);
    const lost: Lock[] = [];
    await db.withLock("callback", (held) => evict(url, held), { ttl: 600_000, onLost: (held) => lost.push(held) });
    assert.equal(lost.length, 1);
    await db.withLock("released", (held) => held.close());
    await db.withLock("closed", () => db.close());
  });

  withNode("a registration returns after an overlap, but not after a deletion", async (db) => {
    const overlapped = await db.register("a", "old", { ttl: 4000 });
    const deleted = await db.register("b", "old", { ttl: 4000 });
    await (await db.register("a", "new")).close();
    await db.delete("b");
    await until(async () => deleted.error && (await db.get("a")) && overlapped.active);
    assert.deepEqual([deleted.active, await db.get("b")], [false, undefined]);
  });

  withNode("a proxy's errors are retried once the endpoint has worked", async (_, url) => {
    using proxy = await startProxy(url);
    await using db = client(proxy.url);
    const event = (await db.watch()).next();
    proxy.restart(404);
    await assert.rejects(client(proxy.url).get("a"), { name: "ConfigError" });
    const written = db.put("b", 1);
    await until(() => ["watch", "keys/b"].every((route) => proxy.requests.join().includes(route)));
    proxy.restart(url);
    assert.equal((await event).value?.revision, await written);
  });

  withNode("a cache leaves a node that another request finds hung", async (_, url) => {
    using hung = await startProxy(url);
    using healthy = await startProxy(url);
    await using db = client([hung.url, healthy.url], { idleTimeout: 600_000 });
    const cache = await db.cache("");
    await cache.waitFor(await db.put("a", 1));
    hung.ignored = /./;
    await assert.rejects(db.put("a", 2, { timeout: 200 }), { name: "UnavailableError", mayHaveApplied: true });
    await until(() => healthy.requests.join().includes("watch"));
    await cache.waitFor(await db.put("a", 3));
  });

  withNode("requests queue for connections, and locks do not", async (_, url) => {
    using proxy = await startProxy(url);
    await using db = client(proxy.url, { maxConnections: 2, deadline: 0, timeout: 60_000 });
    await Promise.all(Array.from({ length: 100 }, () => db.count("a")));
    assert.ok(proxy.connections <= 4, `${proxy.connections} connections`);
    proxy.ignored = /stuck/;
    const stuck = [1, 2, 3].map(() => assert.rejects(db.count("stuck"), { name: "ClosedError" }));
    await assert.rejects(db.put("a", 1, { timeout: 20 }), { name: "UnavailableError", mayHaveApplied: false });
    await db.withLock("a", () => db.watch(), { strict: true });
    await db.close();
    await Promise.all(stuck);
  });

  withNode("an outage fails the whole queue at its deadline", async (_, url) => {
    using proxy = await startProxy(url);
    proxy.ignored = /./;
    await using db = client(proxy.url, { maxConnections: 1, deadline: 50, timeout: 50 });
    await Promise.all(Array.from({ length: 100 }, () => assert.rejects(db.count("a"), UnavailableError)));
    assert.ok(proxy.requests.length < 10);
  });

  withNode("revisions, leases and fences do not carry over to another cluster", async (other, url) => {
    await using old = await startNode();
    using proxy = await startProxy(old.url);
    await using db = client(proxy.url);
    const [held, theirs] = await Promise.all([db.lock("l"), other.lock("l")]);
    assert.equal(held.token, theirs.token);
    await Promise.all([db.put("c/a", "old"), other.put("c/a", "new")]);
    await db.put("c/retired", 1);
    await db.register("r", 1, { ttl: 3000 });
    for (let n = 0; n < 9; n++) await other.put("filler", n);
    const changed: string[] = [];
    const cache = await db.cache("c/", { onChange: ({ changes }) => changed.push(...changes.map(({ key }) => key)) });
    const ended = assert.rejects((await db.watch("c/")).next(), { name: "CompactedError", code: "other-cluster" });
    await other.put("n", 10);
    const sum = await db.update<number>("n", (n) => {
      if (!n) proxy.restart(url);
      return until(() => changed.length).then(() => (n ?? 0) + 1);
    });
    assert.equal(sum, 11);
    assert.deepEqual([changed, cache.size, cache.get("c/a")?.text()], [["c/a", "c/retired"], 1, "new"]);
    await ended;
    await assert.rejects(held.put("x", 1), { name: "LockLostError", code: "other-cluster" });
    await held.close();
    await theirs.put("x", 2);
    await until(() => other.get("r"));
  });

  withNode("one endpoint of another cluster does not end a lock", async (real, url) => {
    await using wiped = await startNode();
    using proxy = await startProxy(url);
    await using db = client([proxy.url, wiped.url, url]);
    await using held = await db.lock("l", { strict: true });
    proxy.restart(wiped.url);
    await held.put("a", 1);
    assert.ok(await real.get("a"));
  });
});
