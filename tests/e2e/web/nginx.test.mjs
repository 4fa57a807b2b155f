// A real nginx on plain HTTP, under a name other than localhost: browsers then send no Sec-Fetch-Site.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { home, listening, open, recipe, securedCluster, until } from "./support.mjs";

const { nodes, token } = await securedCluster('http.hosts = "kv.test"');
const [node] = nodes;

const byDefault = (listen) => `server { listen ${listen}; location / { proxy_pass ${node.base}; } }`;
const asInTheRecipe = (listen) =>
  recipe("nginx.conf", {
    ...Object.fromEntries(nodes.map(({ id, port }) => [`127.0.0.1:300${id} `, `127.0.0.1:${port} `])),
    "listen 80": `listen ${listen}`,
    "kv.example": "kv.test",
  });

/** Runs nginx until the test ends. `servers` gets the address to listen on. Returns the origin for browsers. */
async function nginx(t, servers) {
  const free = await listening();
  const { port } = free.address();
  await once(free.close(), "close");
  const directory = mkdtempSync(join(home, "nginx-"));
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((it) => `${it}_temp_path ${it};`);
  writeFileSync(
    join(directory, "nginx.conf"),
    `daemon off; master_process off; pid pid; error_log stderr; events {}
     http { access_log off; ${temporary.join(" ")}\n${servers(`127.0.0.1:${port}`)} }`,
  );
  const child = spawn("nginx", ["-p", directory, "-c", "nginx.conf", "-e", "stderr"], { stdio: "inherit" });
  t.after(() => child.kill("SIGKILL"));
  await until(async () => (await fetch(`http://127.0.0.1:${port}/livez`)).status, 200);
  return `http://kv.test:${port}`;
}

const press = (page, name) => page.getByRole("button", { name, exact: true }).click();

const signIn = {
  async "a token"(page) {
    await page.locator("input[type=password]:focus").fill(token);
  },
  async "a password"(page) {
    await press(page, "Use a password");
    await page.getByRole("textbox", { name: "User name", exact: true }).fill("ann");
    await page.getByLabel("Password").fill("right");
  },
};

for (const [proxy, servers] of Object.entries({ "the default proxy_pass": byDefault, "the recipe": asInTheRecipe })) {
  for (const [credential, enter] of Object.entries(signIn)) {
    test(`behind ${proxy}, the dashboard signs in with ${credential} and saves`, async (t) => {
      await node.put("color", "blue");
      const page = await open(t, `${await nginx(t, servers)}/ui#/keys?key=color`);
      await enter(page);
      await page.keyboard.press("Enter");
      await press(page, "Edit");
      await page.locator('.cm-content[aria-label="Your version"]').press("Control+a");
      await page.keyboard.insertText("green");
      await press(page, "Save");
      await until(() => node.get("color"), "green");
    });
  }
}

/** Sends a request from the page, with the token unless `headers` is given. */
function send(page, method, path, body, headers = { Authorization: `Bearer ${token}` }) {
  return page.evaluate(
    async ([path, init]) => {
      const response = await fetch(path, init);
      return { ...(await response.json()), status: response.status };
    },
    [path, { method, headers, body: JSON.stringify(body) }],
  );
}

test("behind the default proxy_pass, a write without a token gets the remedies", async (t) => {
  const page = await open(t, `${await nginx(t, byDefault)}/livez`);
  const { status, detail } = await send(page, "PUT", "/v1/keys/a", 1, {});
  assert.equal(status, 403);
  assert.match(detail, /Origin "http:\/\/kv\.test:\d+" .* Host "127\.0\.0\.1:\d+".*http\.hosts.*http\.origins/);
});

test("the recipe carries a watch, and the largest value", async (t) => {
  const page = await open(t, `${await nginx(t, asInTheRecipe)}/livez`);
  await page.evaluate(async (token) => {
    const { body } = await fetch("/v1/watch?prefix=watched/", { headers: { Authorization: `Bearer ${token}` } });
    globalThis.seen = "";
    const write = (text) => void (globalThis.seen += text);
    body.pipeThrough(new TextDecoderStream()).pipeTo(new WritableStream({ write }));
  }, token);
  for (const key of ["watched/1", "watched/2"]) {
    await node.put(key, "x");
    await page.waitForFunction((key) => globalThis.seen.includes(key), key);
  }
  assert.equal((await send(page, "PUT", "/v1/keys/large", "x".repeat((8 << 20) - 2))).status, 201);
});

test("the recipe fails no request during a rolling restart", async (t) => {
  const origin = (await nginx(t, asInTheRecipe)).replace("kv.test", "127.0.0.1");
  await node.put("color", "blue");
  const statuses = [];
  let isRestarting = true;
  const reading = (async () => {
    while (isRestarting) {
      const response = await fetch(`${origin}/v1/keys/color`, { headers: { Authorization: `Bearer ${token}` } });
      await response.arrayBuffer();
      statuses.push(response.status);
    }
  })();
  for (const each of nodes) {
    each.child.ref();
    each.child.kill("SIGTERM");
    await once(each.child, "exit");
    await each.start();
  }
  isRestarting = false;
  await reading;
  assert.deepEqual(new Set(statuses), new Set([200]));
});

test("the recipe carries lock waits: one that is granted, one that is abandoned, and the longest", async (t) => {
  const origin = await nginx(t, asInTheRecipe);
  const [page, leaving] = [await open(t, `${origin}/livez`), await open(t, `${origin}/livez`)];
  const acquire = (from, owner) => send(from, "POST", "/v1/locks/jobs", { ttl: "1h", wait: "1m", owner });
  const isQueued = async (owner) => JSON.stringify(await node.json("GET", "/v1/locks/jobs")).includes(owner);
  const holder = await acquire(page, "first");

  acquire(leaving, "leaving").catch(() => {});
  await until(() => isQueued("leaving"));
  await leaving.close();
  await until(() => isQueued("leaving"), false);

  const waiter = acquire(page, "second");
  await until(() => isQueued("second"));
  await node.json("DELETE", `/v1/locks/jobs?token=${holder.token}`);
  assert.equal((await waiter).owner, "second");

  // The node ends this wait after a minute, which is nginx's default timeout.
  assert.equal((await acquire(page, "third")).code, "conflict");
});
