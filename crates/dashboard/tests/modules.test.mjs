// Properties of the modules that need no browser, over random inputs that are the same in each run.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { build } from "esbuild";
import { cluster } from "./nodes.mjs";

const contents = ["api/http", "bytes", "keys/document", "values"].map((name) => `export * from "./${name}";`).join("");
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

const settingsOf = (json, prefix = "p/") =>
  Array.from(page.fromDocument(json, prefix), ([key, { value }]) => [key, value]);

const roundTrip = (json) =>
  page.toDocument(
    [...page.fromDocument(json, "p/")].sort(([a], [b]) => (a < b ? -1 : 1)),
    "p/",
  );

test("an export reads values as the clients do", () => {
  const cases = JSON.parse(readFileSync("../../tests/fixtures/typed-values.json"));
  for (const { name, keys, document, error_key } of cases) {
    const entries = keys.map(({ key, value_base64, ...item }) => [
      page.fromText(`p/${key}`),
      value_base64 ? { ...item, value: value_base64, encoding: "base64" } : item,
    ]);
    const read = () => JSON.parse(page.toDocument(entries, "p/"));
    if (document) assert.deepEqual(read(), document, name);
    else assert.throws(read, ({ message }) => message.includes(` p/${error_key} `), name);
  }
});

test("an imported document is exported unchanged", () => {
  const words = ["", "a", "b", "10", "1.10", "false", "{}", "__proto__", "constructor", "ä", "😀", "//", "/*", ",]"];
  const text = () => (below(5) ? words[below(words.length)] : name());
  const object = (depth, key) => Object.fromEntries(some(below(5), () => [key(), value(depth - 1)]));
  const value = (depth) =>
    [
      text,
      () => [null, false, 0, -1.5, 1e30][below(5)],
      () => some(below(3), () => value(depth - 1)),
      () => object(depth, text),
    ][depth ? Math.min(below(6), 3) : below(2)]();
  for (const document of some(1000, () => object(4, () => text().replaceAll("/", "") || "x"))) {
    assert.deepEqual(JSON.parse(roundTrip(JSON.stringify(document, null, below(2)))), document);
  }
  const digits = '{"a":{"b":1.10,"c":[1E+2],"d":{"x/y":18446744073709551615}}}';
  assert.equal(page.compactJson(roundTrip(digits)), digits);
});

test("a document may have comments and trailing commas", () => {
  const file = `// it's "quoted\r\n{"url": "http://a/*b*/", /* " // \n */ "list": [1, // one\n], "none": {/**/},} // end`;
  assert.deepEqual(JSON.parse(roundTrip(file)), { url: "http://a/*b*/", list: [1], none: {} });
});

test("a document keeps its values as they are written, in any encoding", () => {
  const json = `{"v": 1.10, "id": 18446744073709551615, "e": -1E+2, "on": true, "none": null,\r
    "a": {"list": [1.0, {"x": "] ä"}, [], {}], "empty": { }, "__proto__": {"s": "$HOME\\n"}}}`;
  const little = Buffer.from(json, "utf16le");
  const marked = Buffer.from(`\ufeff${json}`, "utf16le");
  const files = [json, `\ufeff${json}`, little, marked, Buffer.from(little).swap16(), Buffer.from(marked).swap16()];
  for (const file of files) {
    assert.deepEqual(Object.fromEntries(settingsOf(page.decode(Buffer.from(file)))), {
      "p/v": "1.10",
      "p/id": "18446744073709551615",
      "p/e": "-1E+2",
      "p/on": "true",
      "p/none": "null",
      "p/a/list": '[1.0,{"x":"] ä"},[],{}]',
      "p/a/empty": "{}",
      "p/a/__proto__/s": "$HOME\n",
    });
  }
  assert.deepEqual(settingsOf(" { } "), []);
});

test("a bad document is rejected with its cause", () => {
  for (const [file, cause] of [
    ["\n", /is empty/],
    ['{"a": [,]}', /not valid JSON/],
    ['{"a": 1,,}', /not valid JSON/],
    ['{"a": 1/**/2}', /not valid JSON/],
    [`{"a": 1} ${"/* ".repeat(100_000)}`, /not valid JSON/],
    ['{"a": 1, "a/b": 2}', /uses a both as a value and as a folder/],
    ['/*\n*/ {"x": {"a": 1,\n"a": 2}}', /"a" on line 2 and "x"."a" on line 3/],
    ['{"a": 1}\n{"a": 2}', /not valid JSON/],
    ['[{"key": "a"}]', /must be a JSON object/],
    ['{"a": 1,\n"a": 2}', /"a" on line 1 and "a" on line 2 would both become the key a\./],
    ['{"a": {"b": 1},\n"a/b": 2}', /"a"\."b" on line 1 and "a\/b" on line 2/],
    ['{"": 1}', /1 to 4096 bytes/],
    [`{"${"x".repeat(4097)}": 1}`, /1 to 4096 bytes/],
    ['{"a": "\\ud800"}', /"a" on line 1 has a \\u escape/],
    [`${'{"a":'.repeat(10_000)}1${"}".repeat(10_000)}`, /32 levels/],
    [Buffer.from('{"a": "ä"}', "latin1"), /not valid UTF-8/],
  ]) {
    assert.throws(() => settingsOf(page.decode(Buffer.from(file)), ""), cause);
  }
});
