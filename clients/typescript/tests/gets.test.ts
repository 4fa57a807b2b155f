// Concurrent gets share a request, and each keeps its own result, error and timeout.

import assert from "node:assert/strict";
import { mock } from "node:test";
import { client, startProxy, until, withNode } from "./support.js";

const routes = (requests: string[]) => requests.splice(0).map((url) => url.split("?")[0]);

withNode("concurrent gets are one request, with the results of single ones", async (db, url) => {
  using proxy = await startProxy(url);
  await using reader = client(proxy.url);
  const lease = await db.lease({ ttl: 3_600_000 });
  const keys = ["text", "a/../b", Uint8Array.of(255, 0), "leased", "missing", "text"];
  await db.put("team/text", "é");
  await db.put("team/a/../b", { json: true });
  await db.scoped("team/").put(Uint8Array.of(255, 0), Uint8Array.of(200));
  await db.put("team/leased", "", { lease: lease.id });
  await db.put("expires", 1, { ttl: 3_600_000 });
  const team = reader.scoped("team/");
  const singly = [];
  for (const key of keys) singly.push(await team.get(key));
  assert.ok(!routes(proxy.requests).includes("/v1/txn"));
  const [expires, ...together] = await Promise.all([reader.get("expires"), ...keys.map((key) => team.get(key))]);
  assert.deepEqual([together, routes(proxy.requests)], [singly, ["/v1/txn"]]);
  assert.ok(expires?.ttl);

  await Promise.all(Array.from({ length: 129 }, () => reader.get("a")));
  assert.deepEqual(routes(proxy.requests).sort(), ["/v1/keys/a", "/v1/txn"]);
  await Promise.all([reader.get("a", { consistency: "stale" }), reader.get("a", { revision: 1 }), reader.get("a")]);
  assert.deepEqual(routes(proxy.requests), Array(3).fill("/v1/keys/a"));
});

withNode("a get does not join a request that was sent", async (db, url) => {
  using proxy = await startProxy(url);
  await using reader = client(proxy.url, { timeout: 60_000 });
  proxy.ignored = /txn/;
  const controller = new AbortController();
  const earlier = Promise.allSettled(["a", "a"].map((key) => reader.get(key, { signal: controller.signal })));
  await until(() => proxy.requests.length);
  await db.put("a", "new");
  assert.equal((await reader.get("a"))?.text(), "new");
  controller.abort();
  await earlier;
  await until(() => proxy.open === 1);
});

withNode("an invalid key or large values fail no other get", async (db) => {
  const large = "x".repeat(1_000_000);
  await db.put("large", large);
  const [long, fine] = await Promise.allSettled([db.get("k".repeat(5000)), db.get("large")]);
  assert.deepEqual([long.status === "rejected" && long.reason.status, fine.status], [414, "fulfilled"]);
  const entries = await Promise.all(Array.from({ length: 12 }, () => db.get("large")));
  assert.ok(entries.every((entry) => entry?.text() === large));
});

withNode("each get keeps its own cancellation and timeout", async (db, url) => {
  await db.put("a", 1);
  using proxy = await startProxy(url);
  await using reader = client(proxy.url, { timeout: 60_000 });
  const controller = new AbortController();
  const left = Promise.all([
    assert.rejects(reader.get("a", { timeout: 60_000, signal: controller.signal }), { name: "AbortError" }),
    assert.rejects(reader.get("a", { timeout: 50 }), { name: "UnavailableError" }),
  ]);
  proxy.delay = () => {
    controller.abort();
    return left;
  };
  assert.equal((await reader.get("a", { timeout: 60_000 }))?.json(), 1);
  assert.deepEqual(routes(proxy.requests), ["/v1/txn"]);
});

withNode("gets are not combined with a token function, and need no real timers", async (db, url) => {
  using proxy = await startProxy(url);
  await using reader = client(proxy.url, { token: () => "" });
  await Promise.all([reader.get("a"), reader.get("a")]);
  assert.deepEqual(routes(proxy.requests), ["/v1/keys/a", "/v1/keys/a"]);
  mock.timers.enable({ apis: ["setImmediate"] });
  try {
    assert.deepEqual(await Promise.all([db.get("a"), db.get("b")]), [undefined, undefined]);
  } finally {
    mock.timers.reset();
  }
});
