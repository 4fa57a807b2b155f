// Variables that look meant to select the cluster. Each case has its own process, and sends no request.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { after, test } from "node:test";

const url = "http://127.0.0.1:1";
const home = mkdtempSync(`${tmpdir()}/mmapd-`);
after(() => rmSync(home, { recursive: true }));
mkdirSync(`${home}/mmapd`);
const saved = { a: { endpoints: [url] }, admin: { endpoints: [url], token: "secret" } };
writeFileSync(`${home}/mmapd/contexts.json`, JSON.stringify({ current: "a", contexts: saved }));

/** Connects twice, and returns the warnings or the error. */
function stderrOf(variables: Record<string, string>, options = {}, setup = ""): string[] {
  const connect = `require("mmapd").connect(${JSON.stringify(options)}).close();`;
  const program = `${setup} try { ${connect} ${connect} } catch (error) { console.error(String(error)) }`;
  const env = { XDG_CONFIG_HOME: home, ...variables };
  const done = spawnSync(process.execPath, ["-e", program], { env, encoding: "utf8" });
  assert.deepEqual([done.status, done.stdout], [0, ""], done.stderr);
  assert.doesNotMatch(done.stderr, /secret/);
  return done.stderr.split("\n").filter(Boolean);
}

test("a misspelt selector fails", () => {
  const misspelt = {
    MMAPD_ENDPOINTS: ["MMAPD_ENDPOINT", "mmapd_endpoints", "MMAPCTL_URL", "MMAPD_CLUSTER"],
    MMAPD_CONTEXT: ["MMAPD_CONTEX", "MMAPCTL_CONTEXT"],
  };
  for (const [intended, names] of Object.entries(misspelt)) {
    for (const name of names) {
      const error = `ConfigError: ${name} does not select the cluster; set ${intended}, or unset ${name}`;
      assert.deepEqual(stderrOf({ [name]: "secret", MMAPD_ENDPOINTS: "" }), [error]);
      assert.deepEqual(stderrOf({ [name]: "secret", XDG_CONFIG_HOME: `${home}/no-contexts` }), [error]);
    }
  }
});

test("unrelated and empty variables are harmless", () => {
  const others = ["MMAPD_SERVICE_HOST", "MMAPD_PORT_3001_TCP_ADDR", "MMAPD_CLUSTER__NAME", "MY_MMAPD_URL"];
  const variables = Object.fromEntries(others.map((name) => [name, "secret"]));
  assert.deepEqual(stderrOf({ ...variables, MMAPD_HOST: "" }), []);
});

test("a selected cluster is used", () => {
  assert.deepEqual(stderrOf({ MMAPD_URL: url }, { endpoints: [url] }), []);
  assert.deepEqual(stderrOf({ MMAPD_URL: url }, { context: "a" }), []);
  assert.deepEqual(stderrOf({ MMAPD_URL: url, MMAPD_ENDPOINTS: url }), []);
  assert.deepEqual(stderrOf({ MMAPD_URL: url, MMAPD_CONTEXT: "a" }), []);
});

test("Deno needs no permission to list the variables", () => {
  const setup = 'globalThis.Deno = { permissions: { querySync: () => ({ state: "prompt" }) } };';
  assert.deepEqual(stderrOf({ MMAPD_URL: url }, {}, setup), []);
});

test("misspelt credentials get a warning, unless the variable is set", () => {
  const names = "MMPAD_KEY MMAPD_CA_CERT MMAPD_TOKEN_FILES MMAPD_TOKEN2 MMAPD_TOKEN MMAPD_PORT".split(" ");
  const advised = stderrOf(Object.fromEntries(names.map((name) => [name, "secret"]))).map((line) => line.split(" ")[5]);
  assert.deepEqual(advised, ["MMAPD_KEY", "MMAPD_CACERT", "MMAPD_TOKEN_FILE"]);
});

test("a misspelt credential does not act as the context's", () => {
  const admin = { context: "admin" };
  const error =
    "MMAPD_TOKENFILE does not replace the context's credential; set MMAPD_TOKEN_FILE, or unset MMAPD_TOKENFILE";
  assert.deepEqual(stderrOf({ MMAPD_TOKENFILE: "secret" }, admin), [`ConfigError: ${error}`]);
  assert.match(stderrOf({ MMAPD_TOKENFILE: "secret" }, { ...admin, token: "own" }).join(), /is ignored/);
  assert.match(stderrOf({ MMAPD_CA_CERT: "secret" }, admin).join(), /is ignored/);
});

test("an empty endpoint argument fails, and an empty variable is unset", () => {
  for (const endpoints of ["", " ,", [], [""]]) {
    assert.match(stderrOf({ MMAPD_ENDPOINTS: url }, { endpoints }).join(), /^ConfigError: `endpoints` is empty/);
  }
  assert.deepEqual(stderrOf({ MMAPD_ENDPOINTS: "" }), []);
});
