// A test node captures `connect()`.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { after, test } from "node:test";
import { type ConnectOptions, connect } from "mmapd";
import { startNode } from "mmapd/testing";
import { PATIENCE } from "./support.js";

/** No request goes there. */
const REAL = "http://127.0.0.1:1";
const home = mkdtempSync(`${tmpdir()}/mmapd-`);
after(() => rmSync(home, { recursive: true }));
mkdirSync(`${home}/mmapd`);
writeFileSync(`${home}/mmapd/contexts.json`, JSON.stringify({ current: "a", contexts: { a: { endpoints: [REAL] } } }));
process.env.XDG_CONFIG_HOME = home;

async function reached(options: ConnectOptions = {}): Promise<string> {
  let origin = "";
  const fetch = async (url: string) => {
    origin = new URL(url).origin;
    return new Response("{}", { headers: { "mmapd-node": "1" } });
  };
  await using db = connect({ ...options, fetch });
  await db.put("a", 1);
  return origin;
}

test("connect reaches the newest node", PATIENCE, async () => {
  for (const variables of [{}, { MMAPD_ENDPOINTS: REAL }, { MMAPD_CONTEXT: "a" }]) {
    Object.assign(process.env, variables);
    const before = { ...process.env };
    {
      await using first = await startNode();
      await using second = await startNode();
      await using third = await startNode();
      assert.equal(await reached(), third.url);
      assert.deepEqual([await reached({ endpoints: REAL }), await reached({ context: "a" })], [REAL, REAL]);
      await third.close();
      assert.equal(await reached(), second.url);
      await first.close();
      assert.equal(await reached(), second.url);
      delete process.env.MMAPD_ENDPOINTS;
      assert.equal(await reached(), second.url);
    }
    assert.deepEqual([await reached(), { ...process.env }], [REAL, before]);
    for (const name of Object.keys(variables)) delete process.env[name];
  }
});

test("child processes are captured", PATIENCE, async () => {
  await using node = await startNode();
  const program = 'const { connect } = require("mmapd"); connect({ context: "a" }); connect().put("child", 1)';
  execFileSync(process.execPath, ["-e", program]);
  assert.ok(await node.client.get("child"));
});

test("only an open uncaptured client fails the node", PATIENCE, async () => {
  for (const create of [connect, createRequire(import.meta.url)("mmapd").connect as typeof connect]) {
    await using _imported = create();
    await assert.rejects(startNode(), {
      name: "ConfigError",
      message: new RegExp(`a client of ${REAL} .* still open`),
    });
    assert.equal(process.env.MMAPD_ENDPOINTS, undefined);
  }
  await using _byEndpoint = connect(REAL);
  await using _byContext = connect({ context: "a" });
  const first = await startNode();
  await using _captured = connect();
  await first.close();
  await (await startNode()).close();
});
