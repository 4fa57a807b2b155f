// Locks and elections that are shared with etcd's clients.

import assert from "node:assert/strict";
import { until, withNode } from "./support.js";

const name = btoa("app/leader");
const RIVAL = String(2n ** 62n + 1n);

withNode("a candidate waits for etcd's leader", async (db, url) => {
  const etcd = (call: string, body: object) =>
    fetch(`${url}/v3/${call}`, { method: "POST", body: JSON.stringify(body) }).then((it) => it.text());
  const app = db.scoped("app/");
  await etcd("lease/grant", { ID: RIVAL, TTL: 600 });
  await etcd("election/campaign", { name, lease: RIVAL });
  await assert.rejects(app.elect("leader", "unaware", { timeout: 0 }), /an etcd client/);
  await assert.rejects(app.lock("leader", { etcd: true, timeout: 0 }), /an etcd client/);
  assert.equal(await app.count("leader/"), 1);

  const candidate = app.elect("leader", "ours", { etcd: true, ttl: 600_000, strict: true });
  await until(async () => (await app.count("leader/")) === 2);
  assert.ok(!(await app.get("leader")));
  await etcd("lease/revoke", { ID: RIVAL });
  const held = await candidate;
  assert.equal(atob(JSON.parse(await etcd("election/leader", { name })).kv.value), "ours");
  await app.delete(`leader/${held.lease.id.toString(16)}`);
  await assert.rejects(held[Symbol.asyncDispose](), /etcd's queue/);
});

withNode("data below the name is an error only with etcd", async (db) => {
  await db.put("jobs/last", 1);
  await assert.rejects(db.lock("jobs", { etcd: true }), /jobs\/last. has no lease/);
  await db.elect("jobs", "ours", { timeout: 0 });
  assert.deepEqual(db.warnings, []);
});
