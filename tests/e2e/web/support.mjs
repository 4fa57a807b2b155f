// Chromium, the pages of a web application, and the blocks of docs/recipes/browser.md.
//
// `bash .ci/long web` runs these tests in this directory. PROGRAM is mmapd, and MODULES is a node_modules
// directory with axios, mmapd and playwright-core.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { after } from "node:test";
import { cluster, home, listening, PATIENCE, until } from "../../../crates/dashboard/tests/nodes.mjs";

export { home, listening, managedNode, until } from "../../../crates/dashboard/tests/nodes.mjs";

const { MODULES } = process.env;
const { chromium } = createRequire(`${MODULES}/`)("playwright-core");
const browser = await chromium.launch({
  executablePath: execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim(),
  args: [
    "--disable-gpu",
    "--disable-background-networking",
    "--disable-component-update",
    "--host-resolver-rules=MAP *.test 127.0.0.1",
  ],
});
after(() => browser.close());

/** Opens a URL in a new browser profile, which is closed after the test. */
export async function open(t, url, options = {}) {
  const context = await browser.newContext(options);
  t.after(() => context.close());
  context.setDefaultTimeout(PATIENCE);
  const page = await context.newPage();
  await page.goto(url);
  return page;
}

/** The recipe's block with this name, after replacing its addresses. */
export function recipe(name, addresses) {
  const text = readFileSync("../../../docs/recipes/browser.md", "utf8");
  let [, block] = /```\w+\n(.*?)```/s.exec(text.split(`<!-- recipe: ${name} -->`)[1]);
  for (const [printed, actual] of Object.entries(addresses)) {
    assert.ok(block.includes(printed), `${name} has no ${printed}`);
    block = block.replaceAll(printed, actual);
  }
  return block;
}

/** Serves an empty page that can import axios and mmapd. Returns its port. */
export async function application() {
  const imports = { axios: "/axios/dist/esm/axios.js", mmapd: "/mmapd/dist/browser.js" };
  const server = await listening((request, response) => {
    const file = join(MODULES, new URL(request.url, "http://app.test").pathname);
    if (file.endsWith(".js") && existsSync(file)) {
      response.setHeader("Content-Type", "text/javascript").end(readFileSync(file));
    } else {
      response.setHeader("Content-Type", "text/html");
      response.end(`<!doctype html><script type="importmap">${JSON.stringify({ imports })}</script>`);
    }
  });
  return server.address().port;
}

/** Runs a module in a page, with the global variable `token`. */
export function run(page, source, token) {
  return page.evaluate(
    async ([source, token]) => {
      globalThis.token = token;
      await import(URL.createObjectURL(new Blob([source], { type: "text/javascript" })));
    },
    [source, token],
  );
}

/** Three nodes that require authentication, and an administrator's token. The user ann has the password "right". */
export async function securedCluster(settings) {
  const secret = join(home, "peer-secret");
  writeFileSync(secret, "the-nodes-of-this-test-share-this-secret", { mode: 0o600 });
  const nodes = await cluster(3, () => `auth.peer_secret = "${secret}"\n${settings}`);
  const { token } = await nodes[0].post("/v1/auth/tokens", { name: "page", roles: ["root"] });
  await nodes[0].post("/v1/auth/users", { name: "ann", password: "right", roles: ["root"] });
  await nodes[0].json("PUT", "/v1/auth", '{"enabled":true}');
  for (const node of nodes) {
    await until(async () => (await node.ask("GET", "/v1/keys")).status, 401);
    node.headers = { Authorization: `Bearer ${token}` };
  }
  return { nodes, token };
}
