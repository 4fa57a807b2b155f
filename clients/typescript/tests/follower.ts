// Runs one role of tests/e2e/identity/renewal.py, which describes them.

import { once } from "node:events";
import { setInterval } from "node:timers/promises";
import { connect } from "mmapd";

const [role, name = ""] = process.argv.slice(2);
const db = connect({ timeout: 2000, deadline: 10_000 });

if (role === "watch") {
  for await (const { changes } of await db.watch(name, { after: 0 })) console.log(changes[0]?.entry?.text());
} else if (role === "cache") {
  const cache = await db.cache(name);
  for await (const _ of setInterval(100)) {
    if (cache.error && cache.age >= 30_000) throw cache.error;
    console.log(cache.get(`${name}n`)?.text());
  }
} else {
  const lease = role === "lock" ? (await db.lock(name)).lease : await db.lease();
  if (role === "lease") await db.put(name, "here", { lease: lease.id });
  console.log("acquired");
  await once(lease.signal, "abort");
  throw new Error("lost");
}
