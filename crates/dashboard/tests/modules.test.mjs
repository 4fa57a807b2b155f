// Properties of the modules that need no browser, over random inputs that are the same in each run.

import assert from "node:assert/strict";
import { test } from "node:test";
import { build } from "esbuild";
import { cluster } from "./nodes.mjs";

const contents = ["api/http", "bytes", "values"].map((name) => `export * from "./${name}";`).join("");
const { outputFiles } = await build({
  stdin: { contents, resolveDir: "page" },
  bundle: true,
  format: "esm",
  write: false,
});
const page = await import(`data:text/javascript,${encodeURIComponent(outputFiles[0].text)}`);

/** What URLs, proxies and JSON treat specially, and some bytes that are no text. */
const PARTS = ["..", "...", "/../", "%2e", "%2E%2e", "%2F", ...'.//%?#\\ \t\n\r\x01\x7f\xff\xc3a+&=;"{}[],:'];

let seed = 1;
function below(end) {
  seed = (seed * 48_271) % 2_147_483_647;
  return seed % end;
}
const some = (count, make) => Array.from({ length: count }, make);
const name = () => some(1 + below(8), () => PARTS[below(PARTS.length)]).join("");

test("the key that is given is the key that is used", async () => {
  const [node] = await cluster(1);
  const names = [
    ...new Set([".", "..", "a/../b", "b", "../cluster/members/1", "a/..", "./a", "/", ...some(200, name)]),
  ].sort();
  for (const key of names) {
    await node.json("PUT", page.named("keys", key, { prev: true }), page.toArray(key));
    assert.equal(page.keyOf(await node.json("GET", page.named("history", key))), key);
    const lock = await node.post(page.named("locks", key), { ttl: "1m" });
    assert.equal(page.nameOf(lock.name, lock.name_b64), key);
    assert.equal(page.fromPercent(page.percent(key)), key);
    const { text, as } = page.keyField(key);
    assert.equal(page.parse(text, as), key);
  }
  const { items } = await node.json("GET", "/v1/keys");
  assert.deepEqual([items.map(page.keyOf), items.map(page.bytesOf)], [names, names]);
});

test("formatting JSON changes only white space, and adds a bounded amount", () => {
  const value = (depth) =>
    [
      name,
      () => below(99) / 4,
      () => null,
      () => some(below(4), () => value(depth - 1)),
      () => Object.fromEntries(some(below(4), () => [name(), value(depth - 1)])),
    ][below(depth ? 5 : 3)]();
  for (const one of some(2000, () => value(4))) {
    const typed = JSON.stringify(one, null, "\r\t");
    assert.equal(page.formatJson(typed), JSON.stringify(one, null, 2));
    assert.equal(page.compactJson(typed), JSON.stringify(one));
  }
  for (const value of ["[".repeat(100_000) + "]".repeat(100_000), JSON.stringify('"'.repeat(500_000))]) {
    assert.ok(page.readable({ value }).length < 40 * value.length);
  }
});
