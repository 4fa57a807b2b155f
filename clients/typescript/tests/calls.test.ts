// Scopes, ranges, previous values, callbacks, and likely mistakes.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createRequire } from "node:module";
import { Client, ClosedError, Compare, ConflictError, Op, type ScanOptions } from "mmapd";
import { client, collect, withNode } from "./support.js";

withNode("a scoped client uses relative names, and stays within its prefix", async (db) => {
  for (const key of ["a", "z"]) await db.put(key, "outside");
  const app = db.scoped("t\u00e4/").scoped("app/");
  const cache = await app.cache("");
  const watch = await app.watch();
  const leader = await app.elect("a", "me");
  assert.equal((await (await app.observe("a")).next()).value?.key, "a");
  assert.equal((await watch.next()).value?.changes[0]?.key, "a");
  await assert.rejects(db.lock("t\u00e4/app/a", { timeout: 0 }), ConflictError);
  await app.register("b", 1);
  await leader.update("../c", () => 1);
  const run = [{ put: { key: "d", value: "1" } }, Op.delete("z"), Op.getPrefix("")];
  const { revision, results } = await app.txn({ when: [Compare.exists("z", false)], run });
  await cache.waitFor(revision);
  const keys = ["../c", "a", "b", "d"];
  assert.deepEqual(
    results[2]?.entries.map(({ key }) => key),
    keys,
  );
  assert.deepEqual([...cache.keys()].sort(), keys);
  assert.deepEqual([...(await app.list("", { start: "" })).keys()], keys);
  await assert.rejects(app.deletePrefix(""), TypeError);
  for (const step of [{ delete: { prefix: "" } }, { get: { start: "a" } }]) {
    await assert.rejects(app.txn({ run: [step] }), TypeError);
  }
  await app.close();
  await assert.rejects(app.get("d"), ClosedError);
  assert.deepEqual([...(await db.list()).keys()], ["a", "t\u00e4/app/../c", "t\u00e4/app/d", "z"]);
  const nested = await db.scoped("x/").lease();
  await db.close();
  assert.ok(nested.lost);
  assert.deepEqual(db.warnings, []);
});

withNode("listings have ranges, limits and counts", async (db) => {
  for (const key of ["a", "b1", "b2", "b3", "b4", "c"]) await db.put(key, "x".repeat(400_000));
  const cases: [ScanOptions, string, boolean][] = [
    [{ limit: 3, keysOnly: false }, "b1,b2,b3", true],
    [{ limit: 4 }, "b1,b2,b3,b4", false],
    [{ limit: 1, reverse: true }, "b4", true],
    [{ start: "b2", end: "b4" }, "b2,b3", false],
    [{ start: "a", end: "z" }, "b1,b2,b3,b4", false],
    [{ start: "c" }, "", false],
    [{ end: "" }, "", false],
  ];
  for (const [options, keys, more] of cases) {
    const listing = await db.list("b", { keysOnly: true, ...options });
    assert.deepEqual([[...listing.keys()].join(), listing.more], [keys, more]);
    if (!options.limit) assert.equal(await db.count("b", options), listing.size);
  }
  assert.equal(await db.count("", { end: "b2" }), 2);
  await assert.rejects(db.list("", { limit: 0 }), TypeError);
});

withNode("previous values and history", async (db, url) => {
  assert.equal(await db.swap("a", 1), undefined);
  const watch = await db.watchKey("a", { previous: true });
  assert.equal((await db.swap("a", 2))?.json(), 1);
  assert.equal((await watch.next()).value?.changes[0]?.previous?.json(), 1);
  assert.equal((await db.txn({ run: [Op.put("a", 3, { previous: true })] })).results[0]?.previous?.[0]?.json(), 2);
  assert.deepEqual([(await db.pop("a"))?.json(), await db.pop("a")], [3, undefined]);
  const versions = await collect(db.history("a"));
  assert.deepEqual(
    versions.map(({ entry }) => entry?.json()),
    [undefined, 3, 2, 1],
  );
  assert.deepEqual(await collect(db.history("a", { before: versions[1]?.revision, limit: 1 })), [versions[2]]);
  await Promise.all(Array.from({ length: 105 }, (_, n) => db.put("..", n)));
  assert.equal((await collect(db.history(".."))).length, 105);

  // A replayed response omits large values.
  await using twice = client(url, {
    fetch: (to, init) =>
      fetch(to, init)
        .then((first) => first.text())
        .then(() => fetch(to, init)),
  });
  const large = "x".repeat(100_000);
  await db.put("a", large);
  assert.equal((await twice.swap("a", large))?.value.length, large.length);
  const { results } = await twice.txn({ run: [Op.delete("a", { previous: true })] });
  assert.deepEqual([results[0]?.previous?.length, results[0]?.more], [0, true]);
});

withNode("a cache reports changes, and survives its callback", async (db) => {
  await db.put("a", 1);
  const seen: unknown[] = [];
  const cache = await db.cache("", {
    async onChange({ changes }) {
      seen.push([changes[0]?.previous?.json(), cache.get("a")?.json()]);
      throw new Error("a bug");
    },
  });
  const started = cache.values();
  for (const n of [2, 3]) await cache.waitFor(await db.put("a", n));
  assert.equal(seen.join(" "), "1,2 2,3");
  assert.equal(started.next().value?.json(), 1);
  assert.match(db.warnings.join(), /onChange failed.*a bug/);
  await assert.rejects(cache.waitFor(999, { timeout: 1 }), { name: "UnavailableError" });
});

withNode("a transaction's array can be reused at once", async (db) => {
  const run = [Op.put("a", 1)];
  const pending = db.txn({ run });
  run.length = 0;
  assert.equal((await pending).results.length, 1);
});

withNode("update keeps large integers, and rejects a missing result", async (db) => {
  const fields = '"id":1541815603606036481,"a":[-9007199254740993,0.1234567890123456],"s":"\\"1541815603606036481"';
  await db.put("a", `{${fields}}`);
  await db.update<object>("a", (it) => ({ ...it, n: 1 }));
  await assert.rejects(
    db.update("a", () => {}),
    /return the new value/,
  );
  Object.assign(BigInt.prototype, { toJSON: () => "an application's format" });
  await db.update("a", (it) => it).finally(() => Reflect.deleteProperty(BigInt.prototype, "toJSON"));
  assert.equal((await db.get("a"))?.text(), `{${fields},"n":1}`);
  await db.put("n", 2n ** 53n + 1n);
  await assert.rejects(
    db.update<number>("n", (n = 0) => n + 1),
    TypeError,
  );
  assert.equal(await db.update<bigint>("n", (n = 0n) => n + 2n), 2n ** 53n + 3n);
});

withNode("an undefined condition or an unknown option throws before anything is written", async (db, url) => {
  const revision = await db.put("a", "first");
  await using cache = await db.cache("");
  const slips: [() => unknown, RegExp][] = [
    [() => db.put("a", 1, { ifRevision: undefined }), /put would be unconditional; pass 0/],
    [() => db.swap("a", 1, { ifRevision: undefined }), /swap would be unconditional/],
    [() => db.delete("a", { ifRevision: undefined }), /delete would be unconditional/],
    [() => db.pop("a", { ifRevision: undefined }), /pop would be unconditional/],
    [() => db.txn({ when: undefined, run: [Op.delete("a")] }), /`when` is undefined/],
    [() => db.put("a", 1, { if_revision: 1 } as never), /put has no option "if_revision"/],
    [() => db.put("a", 1, { ifRevison: undefined } as never), /put has no option "ifRevison"/],
    [() => db.put("a", 1, { revision } as never), /put has no option "revision"/],
    [() => db.put("a", 1, 5000 as never), /not a number/],
    [() => db.increment("n", 1, { ifRevision: undefined } as never), /increment has no option/],
    [() => db.update("n", () => 1, { ttl: 1000 } as never), /update has no option/],
    [() => Op.put("a", 1, { ifRevision: 1 } as never), /Op.put has no option/],
    [() => Op.increment("n", 1, { maximum: 1 } as never), /Op.increment has no option/],
    [() => Op.delete("a", { prev: true } as never), /Op.delete has no option/],
    [() => db.withLock("a", () => {}, { tll: 1000 } as never), /lock has no option/],
    [() => db.get("a", { revison: 1 } as never), /get has no option/],
    [() => db.watch("a", { afer: 1 } as never), /watch has no option/],
    [() => cache.waitFor(revision, { timout: 1 } as never), /waitFor has no option/],
    [() => new Client({ endpoints: url, cacert: "ca.pem" } as never), /Client has no option/],
  ];
  for (const [call, message] of slips) await assert.rejects(async () => call(), { name: "TypeError", message });
  assert.deepEqual([(await db.list()).revision, db.warnings], [revision, []]);
});

withNode("other options may be undefined, and reads ignore those of writes", async (db) => {
  const unset = { ttl: undefined, lease: undefined, timeout: undefined, signal: undefined, consistency: undefined };
  await db.put("a", 1, unset);
  await db.delete("a", unset);
  await db.txn({ run: [Op.put("a", 1, unset)], otherwise: undefined }, unset);
  await db.txn({ when: [], run: ["a"].map(Op.delete) });
  const shared = { ifRevision: 0, ttl: 600_000, idempotencyKey: "once", timeout: 60_000, signal: undefined };
  await db.put("a", 2, shared);
  for (const options of [shared, { ...shared, ifRevision: undefined }]) {
    assert.equal((await db.get("a", options))?.json(), 2);
    assert.deepEqual([(await db.list("", options)).size, await db.count("", options)], [1, 1]);
    assert.ok((await collect(db.history("a", options))).length);
    await db.watch("", options);
  }
  assert.deepEqual(db.warnings, []);
});

withNode("each likely mistake gets one warning", async (db) => {
  const mistakes: [() => Promise<unknown>, RegExp][] = [
    [() => db.txn({ when: [Compare.exists("a", undefined)] }), /undefined as true/],
    [() => db.update("a", () => 2 ** 53 + 1), /use a bigint/],
  ];
  for (const [call, warning] of mistakes) {
    await call().then(call);
    assert.match(db.warnings.pop() ?? "", warning);
    assert.equal(db.warnings.length, 0);
  }
  await assert.rejects(db.txn({ when: [Compare.revision("a", "==", undefined as never)] }));
});

withNode("a lock that expires while the event loop is blocked is reported", async (db) => {
  const block = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1000);
  await assert.rejects(db.withLock("a", block, { ttl: 1000 }), { name: "LockLostError" });
  assert.match(db.warnings.join(), /the lock "a" was lost/);
});

withNode("CommonJS programs can load the package", async (db, url) => {
  await db.put("a", "blue");
  const canRequireModules = Reflect.get(process.features, "require_module");
  if (canRequireModules) assert.equal(createRequire(import.meta.url)("mmapd").ClosedError, ClosedError);
  const flags = canRequireModules ? ["--no-experimental-require-module"] : [];
  const program = `require("mmapd/testing"); require("mmapd").connect("${url}").get("a").then((it) => console.log(it.text()))`;
  assert.equal(execFileSync(process.execPath, [...flags, "-e", program]).toString(), "blue\n");
});
