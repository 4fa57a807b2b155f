// `config`, and starting in an outage. tests/e2e/clients/live_configuration.py runs it on a cluster.

import assert from "node:assert/strict";
import { mkdtempSync, readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { inspect } from "node:util";
import { type InvalidConfigError, Op, UnavailableError } from "mmapd";
import { startNode } from "mmapd/testing";
import { z } from "zod";
import { client, startProxy, until, withNode } from "./support.js";

const schema = z.object({ port: z.int() });
const LINEARIZABLE = /^\/v1\/keys\?(?!.*stale)/;
const newFile = () => join(mkdtempSync("fallback-"), "file.json");

withNode("config reads the shared vectors", async (db) => {
  for (const { name, keys, document, error_key } of JSON.parse(readFileSync("typed-values.json", "utf8"))) {
    const run = keys.map(({ key, value, value_base64, content_type }: Record<string, string>) =>
      Op.put(`${name}/${key}`, value_base64 ? Buffer.from(value_base64, "base64") : Buffer.from(value), {
        contentType: content_type || undefined,
      }),
    );
    await db.txn({ run });
    const config = db.config(name, { allowEmpty: true });
    if (document) assert.deepEqual((await config).value, document, name);
    else await assert.rejects(config, { paths: [`${name}/${error_key}`] }, name);
  }
});

withNode("config keeps the last good value, also with an async schema", async (db) => {
  const ports: number[] = [];
  const errors: InvalidConfigError[] = [];
  await db.put("app/port", 1);
  const config = await db.config("app", {
    // Zod calls this twice and drops the first promise, whose request may outlast the client.
    schema: schema.refine(() => db.txn({}).catch(() => false)),
    onChange: ({ port }) => ports.push(port),
    onError: (error) => errors.push(error),
  });
  await until(() => config.source === "quorum");
  const first = config.value;
  const good = await db.put("app/port", 2);
  const revision = await db.put("app/port", "s3cret");
  await assert.rejects(config.waitFor(revision), { name: "InvalidConfigError", revision });
  await config.waitFor(good);
  assert.deepEqual([config.revision, config.value.port, first.port, config.error], [good, 2, 1, errors[0]]);
  await db.put("app/\udcff", 1);
  await db.deletePrefix("app/");
  await config.waitFor(await db.put("app/port", 3));
  assert.deepEqual([ports, config.error], [[2, 3], undefined]);
  assert.deepEqual(
    errors.flatMap(({ paths }) => paths),
    ["app/port", "app/\udcff", "app/"],
  );
  assert.equal(db.warnings.filter((line) => line.includes("invalid configuration")).length, 3);
});

withNode("a start with bad keys needs the file", async (db) => {
  const fallback = newFile();
  const failing = (document: object) => assert.fail(JSON.stringify(document));
  await assert.rejects(db.config("app/", { fallback }), /no keys/);
  await assert.rejects(db.config("app/", schema as object), /pass the schema as/);
  await db.put("app/port", 1);
  const running = await db.config("app/", { schema, fallback });
  await assert.rejects(running.waitFor(await db.put("app/port", "s3cret")));
  await running.close();
  await assert.rejects(
    db.config("app/", { schema: failing, fallback }),
    (error: InvalidConfigError) =>
      !inspect([error, db.warnings]).includes("s3cret") && `${error.details}`.includes("s3cret"),
  );
  const config = await db.scoped("app").config("", { schema, fallback });
  assert.deepEqual([config.value.port, config.source, config.age], [1, "file", Infinity]);
  await config.waitFor(await db.put("app/port", 2));
  assert.ok(config.source === "quorum" && config.age < Infinity);
});

withNode("a start without a quorum takes the newest copy, and catches up", async (db, url) => {
  const fallback = newFile();
  const revision = await db.put("app/port", 1);
  await (await db.cache("app/", { fallback })).close();
  const saved = JSON.parse(readFileSync(fallback, "utf8"));
  await using wiped = await startNode();
  await until(async () => (await wiped.client.put("other", 1)) > revision);
  using empty = await startProxy(wiped.url);
  using proxy = await startProxy(url);
  empty.ignored = proxy.ignored = LINEARIZABLE;
  await using both = client([empty.url, proxy.url], { deadline: 100 });
  const start = async (changes: object) => {
    writeFileSync(fallback, JSON.stringify({ ...saved, ...changes }));
    await using config = await both.config("app/", { schema, fallback });
    assert.ok(config.age === Infinity && config.error instanceof UnavailableError);
    return config.source;
  };
  // On a slow machine, the stale read may time out.
  await until(async () => (await start({})) === "stale");
  await until(async () => (await start({ revision: revision + 1, cluster: "f".repeat(32) })) === "stale");
  assert.equal(await start({ revision: revision + 1, unknown: 1 }), "file");
  await using onlyEmpty = client(empty.url, { deadline: 100 });
  await assert.rejects(onlyEmpty.cache("app/", { staleStart: true }), UnavailableError);

  await using one = client(proxy.url, { deadline: 100 });
  await until(() => one.cache("app/", { staleStart: true }).catch(() => false));
  const config = await one.config("app/", { fallback, onChange: () => assert.fail() });
  proxy.ignored = undefined;
  proxy.restart(url);
  await until(() => config.source === "quorum" && config.age < Infinity && !config.error);
  assert.doesNotMatch(one.warnings.join(), /onChange/);
});

withNode("caches share a file with any bytes", async (db, url) => {
  const fallback = newFile();
  const caches = await Promise.all([1, 2, 3].map(() => db.cache("app/", { fallback })));
  let revision = 0;
  for (let number = 0; number < 20; number++) {
    revision = await db.put(`app/\udcff${number}`, Uint8Array.of(0xfe));
    assert.deepEqual(JSON.parse(readFileSync(fallback, "utf8")).prefixes, ["app/"]);
  }
  for (const cache of caches) await cache.waitFor(revision).then(() => cache.close());
  assert.deepEqual([readdirSync(dirname(fallback)), statSync(fallback).mode & 0o777], [["file.json"], 0o600]);
  using proxy = await startProxy(url);
  proxy.restart(503);
  await using offline = client(proxy.url, { deadline: 100 });
  assert.deepEqual([...(await offline.cache("app/", { fallback }))], [...(await db.list("app/"))]);
});

withNode("an unusable file only warns", async (db) => {
  const fallback = newFile();
  const warnings = (text: string) => db.warnings.splice(0).filter((line) => line.includes(text)).length;
  await db.put("app/port", 1);
  await (await db.config("app/", { fallback })).close();
  const good = readFileSync(fallback, "utf8");
  const edits = Object.entries({
    '"app/"': '"b/"',
    "app/port": "b/port",
    '"version":1': '"version":2',
    '"value"': '"x"',
  });
  for (const text of ["", "null", good.slice(0, -9), ...edits.map(([from, to]) => good.replace(from, to))]) {
    writeFileSync(fallback, text);
    await (await db.config("app/", { fallback })).close();
    assert.deepEqual([warnings("ignoring the fallback file"), readFileSync(fallback, "utf8")], [1, good]);
    if (!text.includes('"b/"')) assert.equal(readFileSync(`${fallback}.invalid`, "utf8"), text);
  }
  for (const path of [dirname(fallback), `${fallback}.missing/file`]) {
    const config = await db.config("app/", { fallback: path });
    await config.waitFor(await db.put("app/port", 2));
    await config.close();
    assert.equal(warnings("cannot write"), 1);
  }
});
