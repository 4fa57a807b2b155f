// Tokens and certificates that change while a client runs, on nodes of `mmapd init`.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { after, type TestContext, test } from "node:test";
import { startNode } from "mmapd/testing";
import { client, PATIENCE, startProxy, until } from "./support.js";

const directory = mkdtempSync(`${tmpdir()}/mmapd-`);
process.chdir(directory);
after(() => rmSync(directory, { recursive: true }));

const run = (binary: string, line: string, env = {}) =>
  execFileSync(binary, line.split(" "), { env: { ...process.env, ...env }, encoding: "utf8", stdio: "pipe" });

async function freeAddress() {
  using proxy = await startProxy("");
  return new URL(proxy.url).host;
}

async function startSecured(t: TestContext, name: string) {
  const address = await freeAddress();
  const token = /--token (\S+)/.exec(run("mmapd", `init --advertise=${address} --dir=${name} --no-start`))?.[1];
  const child = spawn("mmapd", [`--config=${name}/mmapd.toml`], { stdio: "ignore" });
  const exited = once(child, "exit");
  const url = `https://${address}`;
  const cacert = `${name}/tls/ca.pem`;
  const ctl = (line: string) =>
    run("mmapctl", line, { MMAPD_ENDPOINTS: url, MMAPD_CACERT: cacert, MMAPD_TOKEN: token });
  const stop = async () => {
    child.kill("SIGKILL");
    await exited;
  };
  t.after(stop);
  await using admin = client(url, { cacert, token });
  await until(() => admin.put("name", name).catch(() => false));
  const createToken = (owner: string) => /mmapd_\S+/.exec(ctl(`token create ${owner} --role root`))?.[0] ?? "";
  return { url, cacert, ctl, createToken, stop };
}

test("a client follows its token and certificate", PATIENCE, async (t) => {
  const { url, cacert, ctl, createToken } = await startSecured(t, "node");
  const author = async (db: ReturnType<typeof client>) => {
    await db.put("a", 1);
    return (await db.history("a").next()).value?.by;
  };
  const [first, second] = [createToken("first"), createToken("second")];
  writeFileSync("token", "expired\n");
  process.env.MMAPD_TOKEN_FILE = "token";
  await using fromFile = client(url, { cacert });
  process.env.MMAPD_TOKEN = second;
  await using fromVariable = client(url, { cacert });
  delete process.env.MMAPD_TOKEN;
  delete process.env.MMAPD_TOKEN_FILE;
  await assert.rejects(author(fromFile), { name: "UnauthenticatedError" });
  writeFileSync("token", `${first}\n`);
  assert.deepEqual([await author(fromFile), await author(fromVariable)], ["first", "second"]);

  let calls = 0;
  await using fromCallback = client(url, { cacert, token: async () => (calls++ ? first : assert.fail("not yet")) });
  assert.equal(await author(fromCallback), "first");

  for (const name of ["old", "new"]) ctl(`token create ${name} --role root --cert-dir ${name}`);
  await using certified = client(url, { cacert, cert: "old/cert.pem", key: "old/key.pem" });
  copyFileSync("new/cert.pem", "old/cert.pem");
  writeFileSync("token", "");
  await until(async () => (await author(certified)) === "old" && certified.warnings.length);
  await until(async () => (await author(fromFile)) === "first" && fromFile.warnings.length);
  copyFileSync("new/key.pem", "old/key.pem");
  await until(async () => (await author(certified)) === "new");
  assert.throws(() => client(url, { tokenFile: "token" }), /is empty/);
});

test("a client reads a restored cluster's CA, and does not return to the predecessor", PATIENCE, async (t) => {
  const original = await startSecured(t, "original");
  const token = original.createToken("app");
  original.ctl("backup saved");
  run("mmapd", "restore saved --dir=restored");
  const restored = await startSecured(t, "restored");
  copyFileSync(original.cacert, "ca.pem");
  await using single = client(restored.url, { token, cacert: "ca.pem" });
  await assert.rejects(single.get("name"), /TLS verification failed/);
  writeFileSync("ca.pem", readFileSync(restored.cacert), { flag: "a" });
  await using both = client([restored.url, original.url], { token, cacert: "ca.pem", deadline: 200 });
  for (const db of [single, both]) assert.equal((await db.get("name"))?.text(), "restored");
  await restored.stop();
  await until(() =>
    both.get("name").then(
      () => assert.fail("it went back"),
      ({ code }) => code === "superseded-cluster",
    ),
  );
});

test("watches, leases and waiters outlast a late token, but not a revoked one", PATIENCE, async (t) => {
  const { url, cacert, ctl, createToken } = await startSecured(t, "late");
  await using admin = client(url, { cacert, token: createToken("other") });
  let token = createToken("app");
  // After a rejection, a client looks for a new token at once. Each of these finds it only at its next attempt.
  const lateClient = () => {
    let known = token;
    let misses = 0;
    return client(url, {
      cacert,
      deadline: 3000,
      token: () => {
        if (known !== token && ++misses > 2) known = token;
        return known;
      },
    });
  };
  await using watching = lateClient();
  await using waiting = lateClient();
  await using leasing = lateClient();
  const watch = await watching.watch("a");
  const held = await admin.lock("job");
  const waiter = waiting.lock("job", { ttl: 600_000 });
  await until(() => JSON.parse(ctl("lock show job -ojson")).queue);
  const lease = await leasing.lease({ ttl: 4000 });

  token = JSON.parse(ctl("token rotate app --overlap 0 -ojson")).token;
  const revision = await admin.put("a", 1);
  assert.equal((await watch.next()).value?.revision, revision);
  await held.close();
  await waiter;
  await admin.put("outlasts-the-ttl", 1, { ttl: 4000 });
  await until(async () => !(await admin.get("outlasts-the-ttl")));
  assert.ok(!lease.lost);

  const last = waiting.lock("job");
  await until(() => JSON.parse(ctl("lock show job -ojson")).queue);
  ctl("token revoke app");
  await Promise.all([watch.next(), last].map((ended) => assert.rejects(ended, { name: "UnauthenticatedError" })));
  await until(() => lease.lost);
});

test("a token command runs at the first request, after a rejection and before a JWT expires", PATIENCE, async (t) => {
  const { url, cacert, createToken } = await startSecured(t, "command");
  const valid = createToken("person");
  const withCommand = (command: string, endpoint = url, options = {}) => {
    process.env.MMAPD_TOKEN_COMMAND = command;
    const db = client(endpoint, { cacert, ...options });
    delete process.env.MMAPD_TOKEN_COMMAND;
    t.after(() => db.close());
    return db;
  };
  const printing = (...tokens: string[]) => {
    writeFileSync("tokens", tokens.join("\r\n"));
    writeFileSync("runs", "");
    return "echo >>runs; sed -n $(($(wc -l <runs)))p tokens";
  };
  const runs = () => readFileSync("runs").length;

  const db = withCommand(printing("revoked", `"${valid}"`));
  await Promise.all(Array.from({ length: 50 }, () => db.put("app/port", 1)));
  assert.equal(runs(), 2);
  await (await db.config("app/", { fallback: "saved.json" })).close();
  // The sign-in takes longer than the deadline, and leaves a process that holds its output.
  await withCommand(`sleep 1; (while [ -e runs ]; do sleep 0.1; done) & echo ${valid}`, url, { deadline: 500 }).get(
    "a",
  );

  for (const [command, cause] of [
    ["echo hunter2; exit 3", "exit status: 3"],
    ["cat", "it must print one token and nothing else"],
    ["yes hunter2", "it printed more than 64 KiB"],
  ] as const) {
    await using failing = withCommand(command);
    await assert.rejects(failing.get("a"), { name: "ConfigError", message: `the token command failed: ${cause}` });
    assert.equal((await failing.config("app/", { fallback: "saved.json" })).source, "file");
  }

  const saved = { XDG_CONFIG_HOME: `${directory}/home` };
  const login = ["login", "work", `--endpoint=${url}`, `--cacert=${cacert}`, `--token-command=echo ${valid}`];
  execFileSync("mmapctl", login, { env: { ...process.env, ...saved } });
  const home = process.env.XDG_CONFIG_HOME;
  Object.assign(process.env, saved);
  await using afterLogin = client(url, { context: "work" });
  process.env.XDG_CONFIG_HOME = home;
  assert.equal((await afterLogin.get("app/port"))?.text(), "1");

  await using open = await startNode();
  const claims = Buffer.from(JSON.stringify({ exp: Date.now() / 1000 + 2 })).toString("base64url");
  const renewing = withCommand(printing(`header.${claims}.signature`, "", "last"), open.url);
  await until(async () => (await renewing.put("a", 1)) && runs() === 3);
  assert.match(renewing.warnings.join(), /keeping the previous token/);
});
