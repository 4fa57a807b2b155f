// Increments, as calls and as steps of a transaction.

import assert from "node:assert/strict";
import { BoundFailedError, Compare, LockLostError, Op } from "mmapd";
import { client, startProxy, withNode } from "./support.js";

withNode("a failed bound names the counter within its scope", async (db) => {
  const team = db.scoped("é/");
  for (const key of ["n", "a/../n", "\udcff"]) {
    assert.equal(await team.increment(key, 1, { ttl: 3_600_000 }), 1);
    assert.equal(await team.increment(key, 2, { max: 3, ttl: 9_000_000 }), 3);
    const error = await team.increment(key, 1, { max: 3 }).catch((reason) => reason);
    assert.ok(error instanceof BoundFailedError);
    assert.deepEqual([error.key, error.value, error.reason, error.mayHaveApplied], [key, 3, "bound", false]);
    assert.ok(error.ttl && error.ttl > 1_800_000 && error.ttl <= 3_600_000);
    assert.equal((await team.get(key))?.text(), "3");
  }
  assert.equal(await db.count("é/"), 3);
  assert.deepEqual(db.warnings, []);
});

withNode("a failed bound aborts the transaction", async (db) => {
  const shop = db.scoped("shop/");
  const sale = { run: [Op.put("sold", 1), Op.increment("stock", -1, { min: 0 })], otherwise: [Op.put("else", 1)] };
  await assert.rejects(shop.txn(sale), { name: "BoundFailedError", key: "stock", value: 0, ttl: undefined });
  assert.equal(await db.count(), 0);
  await shop.increment("stock");
  const values = (await shop.txn(sale)).results.map(({ value }) => value);
  assert.deepEqual(values, [undefined, 0]);
});

withNode("a retried increment counts once", async (_, url) => {
  using proxy = await startProxy(url);
  await using db = client(proxy.url);
  proxy.drops = 2;
  assert.equal(await db.increment("n"), 1);
  proxy.drops = 2;
  assert.equal((await db.txn({ run: [Op.increment("n")] })).results[0]?.value, 2);
  for (const _ of [1, 2]) assert.equal(await db.increment("n", 1, { idempotencyKey: "order-7" }), 3);
  assert.deepEqual([proxy.requests.length, (await db.get("n"))?.text()], [8, "3"]);
});

withNode("a lock fences increments and survives a failed bound", async (db, url) => {
  await using held = await db.lock("jobs", { ttl: 600_000 });
  await assert.rejects(held.increment("n", 1, { max: 0 }), BoundFailedError);
  assert.deepEqual([held.lost, await held.increment("n")], [false, 1]);
  assert.ok((await fetch(`${url}/v1/locks/jobs?token=${held.token}`, { method: "DELETE" })).ok);
  await assert.rejects(held.increment("n"), LockLostError);
  assert.equal((await db.get("n"))?.text(), "1");
});

withNode("a count beyond the safe range is an exact bigint", async (db) => {
  for (const sign of [1, -1]) {
    const key = `n${sign}`;
    const beyond = (more: bigint) => BigInt(sign) * (2n ** 53n + more);
    assert.equal(await db.increment(key, sign * Number.MAX_SAFE_INTEGER), sign * Number.MAX_SAFE_INTEGER);
    assert.equal(await db.increment(key, sign), beyond(0n));
    assert.equal((await db.txn({ run: [Op.increment(key, sign)] })).results[0]?.value, beyond(1n));
    await assert.rejects(db.increment(key, sign, { min: 0, max: 0 }), { value: beyond(1n) });
  }
});

withNode("only safe integers are arguments of an increment", async (db) => {
  for (const bad of [1.5, Number.NaN, Infinity, 2 ** 53, -(2 ** 53), true, "1", null, { by: 2 }] as number[]) {
    await assert.rejects(db.increment("n", bad), /TypeError: `by`/);
    await assert.rejects(db.increment("n", 1, { min: bad }), /TypeError: `min`/);
    assert.throws(() => Op.increment("n", 1, { max: bad }), /TypeError: `max`/);
  }
  assert.equal(await db.count(), 0);
});

withNode("values are not ordered by a number", async (db) => {
  await db.increment("n", 10);
  for (const number of [9, 9.5, 9n]) {
    for (const operator of ["<", ">"] as const)
      assert.throws(() => Compare.value("n", operator, number), { name: "TypeError", message: /`min` or `max`/ });
  }
  const when = [Compare.value("n", "==", 10), Compare.value("n", "!=", 9), Compare.version("n", ">", 0)];
  when.push(Compare.value("n", "<", "9"), Compare.value("n", ">", new TextEncoder().encode("1")));
  assert.ok((await db.txn({ when })).succeeded);
});
