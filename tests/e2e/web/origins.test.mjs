// Pages of a listed origin and of another one, with a token and with a client certificate.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { application, home, managedNode, open, recipe, run, securedCluster, until } from "./support.mjs";

const port = await application();
const [listed, other] = [`http://app.test:${port}`, `http://other.test:${port}`];
const { nodes, token } = await securedCluster(recipe("origins.toml", { "https://app.example": listed }));
const [node] = nodes;
const one = { "http://localhost:3001": node.base };

test("the recipe's fetch and axios keep the document and its TTL", async (t) => {
  await node.put("users/1?ttl=1h", '{"name":"first"}', "application/json");
  const page = await open(t, listed);
  await run(page, recipe("fetch.js", one), token);
  await run(page, recipe("axios.js", one), token);
  const stored = await node.ask("GET", "/v1/keys/users/1");
  assert.deepEqual(await stored.json(), { name: "first", theme: "dark", language: "en" });
  assert.equal(stored.headers.get("Content-Type"), "application/json");
  assert.ok(stored.headers.has("Mmapd-TTL"));
});

test("a listed origin sees the bodies of errors", async (t) => {
  await node.put("users/1", "{}", "application/json");
  const page = await open(t, listed);
  await assert.rejects(run(page, recipe("fetch.js", one), "wrong"), /send a valid token/);
  const seen = await page.evaluate(
    async ([url, token]) => {
      const headers = { Authorization: `Bearer ${token}`, "If-Match": '"1"' };
      const response = await fetch(url, { method: "PUT", headers, body: "lost" });
      return [response.status, (await response.json()).code, response.headers.has("Request-Id")];
    },
    [`${node.base}/v1/keys/users/1`, token],
  );
  assert.deepEqual(seen, [412, "precondition-failed", true]);
});

test("another origin cannot read, write, see an error or watch, even with a token", async (t) => {
  await node.put("users/1", "{}", "application/json");
  const page = await open(t, other);
  await assert.rejects(run(page, recipe("fetch.js", one), token), /Failed to fetch/);
  await assert.rejects(run(page, recipe("axios.js", one), token), /Network Error/);
  const outcomes = await page.evaluate(
    async ([base, token]) => {
      const headers = { Authorization: `Bearer ${token}` };
      const attempts = await Promise.allSettled([
        fetch(`${base}/v1/keys/users/1`, { method: "PUT", headers, body: "changed" }),
        fetch(`${base}/v1/keys/users/1`),
        fetch(`${base}/v1/watch?prefix=users/`, { headers }),
        fetch(`${base}/v1/auth/login`, { method: "POST", body: '{"name":"ann","password":"right"}' }),
      ]);
      return attempts.map(({ status }) => status);
    },
    [node.base, token],
  );
  assert.deepEqual(outcomes, Array(4).fill("rejected"));
  assert.equal(await node.get("users/1"), "{}");
});

test("the recipe's watch sees each change once while each node is killed in turn", async (t) => {
  const page = await open(t, listed);
  const lines = [];
  page.on("console", (line) => line.type() === "log" && lines.push(line.text()));
  const endpoints = Object.fromEntries(nodes.map(({ id, base }) => [`http://localhost:300${id}`, base]));
  const watching = page.waitForResponse((it) => it.url().includes("/v1/watch") && it.status() === 200);
  run(page, recipe("watch.js", endpoints), token).catch((error) => lines.push(String(error)));
  await watching;
  const expected = [];
  for (const [at, victim] of nodes.entries()) {
    await victim.kill();
    const survivor = nodes[(at + 1) % nodes.length];
    const write = () => survivor.ask("PUT", "/v1/keys/users/2", `without ${at}`, { "Idempotency-Key": `${at}` });
    await until(async () => (await write()).ok);
    expected.push(`users/2 without ${at}`);
    await until(() => lines, expected);
    await victim.start();
  }
});

test("the recipe's fetch works with TLS, where browsers use HTTP/2", async (t) => {
  process.env.MMAPD_HTTP__ORIGINS = listed;
  const { base, ctl, token } = await managedNode();
  ctl('put users/1 {"name":"first"}');
  const page = await open(t, listed, { ignoreHTTPSErrors: true });
  await run(page, recipe("fetch.js", { "http://localhost:3001": base }), token);
  assert.deepEqual(JSON.parse(ctl("get users/1")), { name: "first", theme: "dark" });
});

test("a form's POST with a client certificate changes data only from the node's own origin", async (t) => {
  // Playwright presents the certificate through a proxy, which does not know Chromium's names for loopback.
  const [listed, other] = [`http://127.0.0.1:${port}`, `http://localhost:${port}`];
  process.env.MMAPD_HTTP__ORIGINS = listed;
  const { base, ctl } = await managedNode();
  const directory = join(home, "certificate");
  ctl(`token create browser --role root --cert-dir ${directory}`);
  const [certPath, keyPath] = ["cert.pem", "key.pem"].map((name) => join(directory, name));
  const clientCertificates = [{ origin: base, certPath, keyPath }];

  const post = async (url) => {
    const page = await open(t, url, { clientCertificates, ignoreHTTPSErrors: true });
    const response = page.waitForResponse(`${base}/v1/txn`);
    await page.evaluate((action) => {
      // The body is NAME=VALUE, which makes a transaction of these two.
      const field = { name: '{"then":[{"put":{"key":"form","value":"', value: '"}}]}' };
      const form = Object.assign(document.createElement("form"), { action, method: "post", enctype: "text/plain" });
      form.append(Object.assign(document.createElement("input"), field));
      document.body.append(form);
      form.submit();
    }, `${base}/v1/txn`);
    return (await response).status();
  };
  assert.deepEqual([await post(listed), await post(other)], [401, 403]);
  assert.throws(() => ctl("get form"), { status: 3 });
  assert.equal(await post(`${base}/livez`), 200);
  assert.equal(ctl("get form").trim(), "=");
});
