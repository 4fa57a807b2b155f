// Tokens and certificates that change while a client runs, on nodes of `mmapd init`.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { after, type TestContext, test } from "node:test";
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
