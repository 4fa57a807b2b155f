// Real nodes on loopback, and what lies between them and a browser.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, openSync, rmSync, writeFileSync } from "node:fs";
import { createServer, get, request } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pipeline } from "node:stream/promises";
import { setTimeout as pause } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { isDeepStrictEqual } from "node:util";

const target = fileURLToPath(new URL("../../../target", import.meta.url));

export const PATIENCE = 30_000;
export const results = join(target, "dashboard");
export const home = mkdtempSync(join(tmpdir(), "mmapd-dashboard-"));
export const program = process.env.PROGRAM ?? join(target, "release/mmapd");
const all = [];

mkdirSync(results, { recursive: true });
process.on("exit", () => {
  for (const node of all) node.child?.kill("SIGKILL");
  rmSync(home, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

/** Asks until the answer is the wanted one. */
export async function until(ask, wanted = true) {
  for (const end = Date.now() + PATIENCE; ; await pause(50)) {
    const last = await Promise.resolve().then(ask).catch(String);
    if (isDeepStrictEqual(last, wanted) || Date.now() > end) return assert.deepEqual(last, wanted);
  }
}

export async function listening(handler) {
  const server = createServer(handler).listen(0, "127.0.0.1").unref();
  await once(server, "listening");
  return server;
}

class Node {
  headers = {};

  constructor(id, port) {
    Object.assign(this, { id, port, base: `http://127.0.0.1:${port}`, folder: mkdtempSync(join(home, "node-")) });
    all.push(this);
  }

  spawn(config) {
    const log = openSync(join(results, "nodes.log"), "a");
    this.child = spawn(program, ["--config", config], { cwd: this.folder, stdio: ["ignore", log, log] });
    this.child.unref();
  }

  start() {
    this.spawn("node.toml");
    // A node closes its connections when it has bootstrapped. In Node.js 20, the first `fetch` of a process
    // never settles if its connection is closed at once.
    return until(async () => {
      const [response] = await once(get(`${this.base}/readyz`, { agent: false }), "response");
      return response.resume().statusCode;
    }, 200);
  }

  async kill() {
    this.child.ref();
    this.child.kill("SIGKILL");
    await once(this.child, "exit");
  }

  ask(method, path, body, headers) {
    return fetch(this.base + path, { method, body, headers: { ...this.headers, ...headers } });
  }

  async json(method, path, body, headers = { Accept: "application/json" }) {
    const answer = await this.ask(method, path, body, headers);
    const text = await answer.text();
    assert.ok(answer.ok, `${method} ${path}: ${text}`);
    return JSON.parse(text);
  }

  post(path, json) {
    return this.json("POST", path, JSON.stringify(json));
  }

  /** Returns the revision. */
  async put(key, value, type = "text/plain") {
    return (await this.json("PUT", `/v1/keys/${key}`, value, { "Content-Type": type })).revision;
  }

  /** null: there is no such key. */
  async get(key) {
    const answer = await this.ask("GET", `/v1/keys/${key}`);
    return answer.status === 404 ? null : Buffer.from(await answer.arrayBuffer()).toString();
  }

  /** Writes the keys that `make` gives for the numbers below `count`. Returns the revision. */
  async fill(count, make) {
    for (let first = 0; first < count; first += 5000) {
      const lines = Array.from({ length: Math.min(5000, count - first) }, (_, n) =>
        JSON.stringify({ put: make(first + n) }),
      );
      const answer = await (await this.ask("POST", "/v1/batch?timeout=1m", lines.join("\n"))).text();
      assert.ok(answer.endsWith(`"applied":${lines.length}}\n`), answer.slice(-500));
    }
    return (await this.json("GET", "/v1/keys?count_only")).revision;
  }
}

/** `settings` gives lines of TOML with dotted keys, for the node with an id. */
export async function cluster(size, settings = () => "") {
  const servers = await Promise.all(Array.from({ length: size }, () => listening()));
  const nodes = servers.map((server, at) => new Node(at + 1, server.address().port));
  const peers = nodes.map(({ id, base }) => `{ id = ${id}, url = "${base}" }`);
  for (const { id, port, folder } of nodes) {
    writeFileSync(
      join(folder, "node.toml"),
      `node.id = ${id}\nnode.listen = "127.0.0.1:${port}"\ncluster.peers = [${peers}]\n${settings(id)}\n`,
    );
  }
  for (const server of servers) server.close();
  await Promise.all(nodes.map((node) => node.start()));
  return nodes;
}

/** A node of `mmapd init`, with TLS. `ctl` runs `mmapctl` as the administrator. */
export async function managedNode() {
  const server = await listening();
  const node = new Node(1, server.address().port);
  server.close();
  const options = { cwd: node.folder, env: { HOME: node.folder }, encoding: "utf8", stdio: "pipe" };
  const ctl = (line, input) => execFileSync(join(program, "../mmapctl"), line.split(" "), { ...options, input });
  const printed = execFileSync(program, ["init", "--no-start", `--advertise=127.0.0.1:${node.port}`], options);
  node.spawn("data/mmapd.toml");
  const [, login, token] = /mmapctl (login .* --token (\S+))/.exec(printed);
  await until(() => ctl(login).startsWith("logged in"));
  return { base: `https://127.0.0.1:${node.port}`, ctl, token };
}

/** Spreads requests over nodes. It notes each with the bytes of its answer, also those of a shared worker. */
export async function proxy(nodes) {
  const seen = [];
  const server = await listening(async (asked, answer) => {
    const entry = { path: asked.url, bytes: 0, isOpen: true };
    const { port } = nodes[seen.push(entry) % nodes.length];
    try {
      const passed = asked.pipe(
        request({ host: "127.0.0.1", port, method: asked.method, path: asked.url, headers: asked.headers }),
      );
      const [got] = await once(passed, "response");
      got.on("data", (part) => {
        entry.bytes += part.length;
      });
      await pipeline(got, answer.writeHead(got.statusCode, got.headers));
    } catch {
      answer.destroy();
    }
    entry.isOpen = false;
  });
  return { base: `http://127.0.0.1:${server.address().port}`, seen };
}
