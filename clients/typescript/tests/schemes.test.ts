// The scheme of a bare HOST:PORT. Only the last test sends requests.

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { after, test } from "node:test";
import { Client, type ConnectOptions, connect } from "mmapd";
import { withNode } from "./support.js";

const home = mkdtempSync(`${tmpdir()}/mmapd-`);
after(() => rmSync(home, { recursive: true }));
process.env.XDG_CONFIG_HOME = home;
const tokenFile = `${home}/token`;
writeFileSync(tokenFile, "secret");

async function originOf(options: ConnectOptions, create: (options: never) => Client = connect): Promise<string> {
  let origin = "";
  const fetch = async (url: string) => {
    origin = new URL(url).origin;
    return new Response("{}", { headers: { "mmapd-node": "1" } });
  };
  await using db = create({ ...options, fetch } as never);
  await db.put("a", 1);
  return origin;
}

test("a token means https outside loopback", async () => {
  const remote = ["db1.invalid:1", "192.0.2.1:1", "[2001:db8::1]:1", "127.0.0.1.invalid:1", "localhost.invalid:1"];
  for (const create of [connect, (options: never) => new Client(options)]) {
    for (const token of ["secret", () => "secret", undefined]) {
      const origin = (endpoints: string) => originOf({ endpoints, token }, create);
      for (const it of remote) assert.equal(await origin(it), `${token ? "https" : "http"}://${it}`);
      for (const it of ["127.0.0.1:1", "127.8.0.1:1", "[::1]:1", "localhost:1"])
        assert.equal(await origin(it), `http://${it}`);
      assert.equal(await origin(":1"), "http://127.0.0.1:1");
      assert.equal(await origin("http://db1.invalid:1"), "http://db1.invalid:1");
    }
  }
});

test("a variable counts as a credential", async () => {
  const variables = {
    MMAPD_TOKEN: "a",
    MMAPD_TOKEN_FILE: tokenFile,
    MMAPD_TOKEN_COMMAND: "echo a",
    MMAPD_CERT: "cert.pem",
  };
  for (const [name, value] of Object.entries(variables)) {
    process.env[name] = value;
    const origin = await originOf({ endpoints: "db1.invalid:1" }).finally(() => delete process.env[name]);
    assert.equal(origin, "https://db1.invalid:1");
  }
});

test("a context keeps its scheme", async () => {
  mkdirSync(`${home}/mmapd`);
  for (const url of ["http://db1.invalid:1", "https://db1.invalid:1"]) {
    const a = { endpoints: [url], ca: "", token: "saved" };
    writeFileSync(`${home}/mmapd/contexts.json`, JSON.stringify({ current: "a", contexts: { a } }));
    for (const endpoints of [undefined, "db1.invalid:1"]) {
      assert.equal(await originOf({ endpoints, context: "a" }), url);
      assert.equal(await originOf({ endpoints, token: "given" }), url);
    }
    assert.equal(await originOf({ endpoints: "db2.invalid:1", token: "given" }), "https://db2.invalid:1");
  }
});

withNode("a failed handshake names http", async (_, url) => {
  const options = { endpoints: url.replace("http:", "https:"), token: "secret" };
  const message = new RegExp(`without TLS, use ${url}$`);
  for (const db of [connect(options), new Client(options)]) {
    await assert.rejects(db.put("a", 1), { name: "ConfigError", message, mayHaveApplied: false });
    await db.close();
  }
});
