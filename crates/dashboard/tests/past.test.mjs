// The time machine. Its store looks like a real one, because the README has one of these pictures.

import assert from "node:assert/strict";
import { code, confirm, copied, follow, inspect, press, row, scenario, shell, shows, texts } from "./browser.mjs";
import { cluster, until } from "./nodes.mjs";

const [node] = await cluster(3);
const putJson = (key, value) => node.put(key, JSON.stringify(value), "application/json");
const contents = async (prefix) =>
  (await node.json("GET", `/v1/keys?prefix=${prefix}`)).items.map((item) => [
    item.key ?? item.key_b64,
    item.value,
    item.content_type,
  ]);

scenario("the slider shows the tree of then, and a folder comes back", async (open) => {
  const pool = { host: "db-1.internal", port: 5432, pool: { min: 4, max: 64, timeout: "2s" }, tls: true };
  for (const [folder, count] of Object.entries({
    certificates: 18,
    flags: 42,
    jobs: 310,
    services: 96,
    tenants: 12_480,
  })) {
    await node.fill(count, (n) => ({ key: `${folder}/${n}`, value: "{}" }));
  }
  for (const key of [
    "checkout/currency",
    "checkout/limits",
    "gateway/routes",
    "gateway/tls",
    "mail/relay",
    "search/shards",
  ])
    await putJson(`config/${key}`, { enabled: true });
  await putJson("config/checkout/database", pool);
  await node.put("config/checkout/retries.yaml", "attempts: 5\nbackoff: exponential");
  const good = await node.put("config/checkout/release", "2026.12.3");
  const before = await contents("config/");
  await node.put("config/checkout/release", "2026.12.4");
  await putJson("config/checkout/database", { ...pool, pool: { min: 4, max: 6, timeout: "200ms" } });
  await node.json("DELETE", "/v1/keys/config/checkout/retries.yaml");
  await node.put("config/checkout/rollout", "100%");
  for (let n = 0; n < 20; n += 1) await putJson(`jobs/${n}`, { done: true });

  const page = await open(node, "keys?key=config/checkout/database");
  await shows(page, ".cm-line", '"max": 6,');
  await shows(page, ".health", "Healthy");
  await inspect(page, "key");
  await follow(page, "checkout/");
  await follow(page, "Changes");
  await shows(page, ".line", "rollout");
  await inspect(page, "folder");
  await page.getByRole("slider").fill(String(good));
  await until(() => texts(page, ".change .tag"), ["changed", "changed", "deleted", "created"]);
  await until(() => row(page, "retries.yaml").textContent(), "retries.yamldeleted since");
  assert.equal(await row(page, "rollout").count(), 0);
  await page.getByRole("slider").blur();
  await inspect(page, "time-machine");
  await page.getByLabel("From revision").fill(String(good + 1));
  await until(() => texts(page, ".diff > *"), ["2026.12.3", "2026.12.4"]);
  await follow(page, `Changed by revision ${good}`);
  await until(() => texts(page, "ins"), ["2026.12.3"]);
  await press(page, "Next change");
  await until(() => texts(page, "ins"), ["2026.12.4"]);
  await press(page, "Previous change");
  await until(() => texts(page, "ins"), ["2026.12.3"]);

  await press(page, "Restore this folder");
  await shows(page, "dialog", /All keys Creates 1 key, overwrites 2 and deletes 1\..*is atomic/);
  await inspect(page, "restore");
  await node.put("config/checkout/rollout", "50%");
  await press(page, "Restore");
  await shows(page, "dialog", "0 of 4 keys restored. Another client");
  assert.equal(await node.get("config/checkout/release"), "2026.12.4");
  await press(page, "Cancel");
  await press(page, "Restore this folder");
  await confirm(page, "Restore");
  await shows(page, ".moment", "Now");
  assert.deepEqual(await contents("config/"), before);
  assert.equal(await node.get("jobs/0"), '{"done":true}');
});

scenario("restoring only deleted keys keeps newer writes, also racing ones", async (open) => {
  await node.fill(502, (n) => ({ key: `shop/${1000 + n}`, value: "old" }));
  const then = await node.put("shop/0", "old");
  await node.json("DELETE", "/v1/keys?prefix=shop/1");
  await node.put("shop/0", "changed");
  await node.put("shop/1000", "recreated");
  await node.put("shop/2", "created");
  const page = await open(node, `keys?folder=shop/&revision=${then}`);
  await press(page, "Restore this folder");
  await shows(page, ".choice", "All keys Creates 501 keys, overwrites 2 and deletes 1.");
  await page.getByLabel("Only deleted keys Creates 501 keys, overwrites 0 and deletes 0.").check();
  // The last key has a request of its own. The long values exceed what one response can hold.
  const racing = { "shop/1501": "racing" };
  for (let n = 1; n <= 5; n += 1) racing[`shop/100${n}`] = "x".repeat(2 << 20);
  for (const [key, value] of Object.entries(racing)) await node.put(key, value);
  await confirm(page, "Restore");
  await shows(page, ".toast", "495 keys restored. Skipped 6 keys written meanwhile.");
  const kept = { ...racing, "shop/0": "changed", "shop/1000": "recreated", "shop/2": "created" };
  for (const [key, value] of Object.entries(kept)) assert.ok((await node.get(key)) === value, key);
  assert.equal((await node.json("GET", "/v1/keys?prefix=shop/&count_only")).count, 504);
  assert.equal(await node.get("shop/1500"), "old");
  await page.getByRole("slider").fill(String(then));
  await press(page, "Restore this folder");
  assert.ok(await page.getByLabel("Only deleted keys Creates 0 keys").isDisabled());
});

scenario("any two versions of a key are compared, and a deleted key comes back", async (open) => {
  const revisions = [];
  for (const value of ["one", "two", "three"]) revisions.push(await node.put("story", value));
  await node.json("DELETE", "/v1/keys/story");
  const page = await open(node, "keys?key=story&tab=history");
  await until(() => texts(page, "del"), ["three"]);
  await page.getByLabel(`Compare from revision ${revisions[0]}`).check();
  await page.getByLabel(`Compare to revision ${revisions[2]}`).check();
  await until(() => texts(page, ".diff > *"), ["one", "three"]);
  await inspect(page, "versions");
  await press(page, `Restore revision ${revisions[1]}`);
  await confirm(page, "Restore");
  assert.equal(await node.get("story"), "two");
  await follow(page, "Value");
  await page.getByRole("slider").fill(String(revisions[0]));
  await until(() => code(page), "one");
  await press(page, "Restore this");
  await confirm(page, "Restore");
  assert.equal(await node.get("story"), "one");
});

scenario("a large folder comes back in parts, also by curl, without keys that end by themselves", async (open) => {
  await node.put("big/%FF", new Uint8Array([255]), "image/png");
  await node.put("big/long", "\x01".repeat(2 << 20));
  await node.put("big/session?ttl=1h", "alive");
  const then = await node.fill(1500, (n) => ({ key: `big/${n}`, value: `${n}` }));
  for (const restore of [(page) => confirm(page, "Restore"), async (page) => shell(await copied(page, "dialog"))]) {
    await node.json("DELETE", "/v1/keys?prefix=big/");
    const page = await open(node, `keys?folder=big/&revision=${then}`);
    await press(page, "Restore this folder");
    await shows(page, "dialog", /Creates 1,502 keys.*takes 5 transactions.*skips 1 key/);
    await restore(page);
    const left = [];
    for (let next = ""; next !== null; ) {
      const diff = await node.json("GET", `/v1/diff?prefix=big/&from=${then}&after=${next}`);
      left.push(...diff.items.map((item) => item.from.key));
      next = diff.next;
    }
    assert.deepEqual(left, ["big/session"]);
  }
});

scenario("a change at the end of a long line is seen", async (open) => {
  for (const end of ["old", "new"]) await node.put("line", "x".repeat(1_000_000) + end);
  const page = await open(node, "keys?key=line&tab=history");
  await until(() => texts(page, "del, ins"), ["old", "new"]);
});

scenario("the delayed URL update of an input does not undo a later navigation", async (open) => {
  const then = await node.fill(1, () => ({ key: "typed/key", value: "1" }));
  const page = await open(node, `keys?folder=typed/&revision=${then}`);
  const { timers, hash } = await page.getByLabel("From revision").evaluate((input) => {
    const [original, delayed] = [window.setTimeout, []];
    window.setTimeout = (work) => delayed.push(work);
    input.value = "1";
    input.dispatchEvent(new Event("input"));
    window.setTimeout = original;
    // The timer fires after the URL has changed, but before the `hashchange` event.
    location.hash = "#/leases";
    for (const work of delayed) work();
    return { timers: delayed.length, hash: location.hash };
  });
  assert.ok(timers > 0);
  assert.equal(hash, "#/leases");
});
