// What keeps many clients from overloading a node: spread probes, kept connections, backoff, and crowded nodes.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import type { ClientRequest } from "node:http";
import { afterEach, mock } from "node:test";
import { promisify } from "node:util";
import { UnauthenticatedError, UnavailableError } from "mmapd";
import { client, startProxy, until, withNode } from "./support.js";

afterEach(() => mock.restoreAll());

/** An idle timeout whose probes are the only timers between 1,000 and 2,000 s. */
const idleTimeout = 6_000_000;

/** Returns the probes' timers, which the test fires. */
function probeTimers() {
  const calls: { fire: () => void; time: number }[] = [];
  const original = setTimeout;
  mock.method(globalThis, "setTimeout", (fire: () => void, time: number, ...rest: []) => {
    if (time >= idleTimeout / 6 && time <= idleTimeout / 3) calls.push({ fire, time });
    return original(fire, time, ...rest);
  });
  return calls;
}

withNode("probes follow their own timer, and a failed one moves the cache", async (_, url) => {
  using first = await startProxy(url);
  using second = await startProxy(url);
  const timers = probeTimers();
  await using db = client([first.url, second.url], { idleTimeout });
  const cache = await db.cache("");
  await until(() => timers.length);
  await db.register("a", 1, { ttl: 600_000 });
  for (let count = 0; count < 5; count++) {
    await cache.waitFor(await db.put("b", count));
    assert.equal(first.requests.filter((path) => path.includes("/txn")).length, count);
    const asked = performance.now();
    timers[count].fire();
    await until(() => timers[count + 1] && cache.age <= performance.now() - asked);
  }
  assert.equal(new Set(timers.map(({ time }) => time)).size, 6);
  assert.equal(first.connections, 2);
  first.drops = 2;
  timers[5].fire();
  await until(() => second.requests.join().includes("watch"));
});

withNode("a failed probe does not hide a rejected token", async (_, url) => {
  const change = (method: string, path: string, body: object, headers = {}) =>
    fetch(`${url}/v1/auth${path}`, { method, headers, body: JSON.stringify(body) });
  const { token } = await (await change("POST", "/tokens", { name: "a", roles: ["root"] })).json();
  const timers = probeTimers();
  const failing = (target: string, init: RequestInit) =>
    target.includes("/txn") ? Promise.reject(new TypeError("fetch failed")) : fetch(target, init);
  await using db = client(url, { idleTimeout, deadline: 600_000, token: () => "", fetch: failing });
  const cache = await db.cache("");
  await until(() => timers.length);
  timers[0].fire();
  await until(() => cache.error instanceof UnavailableError);
  assert.ok((await change("PUT", "", { enabled: true }, { authorization: `Bearer ${token}` })).ok);
  await until(() => cache.error instanceof UnauthenticatedError);
});

withNode("a stream may overtake a probe", async (other, url) => {
  const timers = probeTimers();
  const delayed = async (target: string, init: RequestInit) => {
    const response = await fetch(target, init);
    if (target.includes("/txn")) await Promise.all([other.put("a", 1), event]);
    return response;
  };
  await using db = client(url, { idleTimeout, fetch: delayed });
  const watch = await db.watch();
  const event: Promise<unknown> = watch.next();
  await until(() => timers.length);
  timers[0].fire();
  await until(() => timers[1]);
  assert.equal(await other.put("a", 2), (await watch.next()).value?.revision);
});

// What a renewal that is due may spend on its attempts.
for (const [kind, left] of Object.entries({ lease: 55_500, registration: 60_000 })) {
  withNode(`the renewals of a ${kind} take turns with probes`, async (_, url) => {
    using proxy = await startProxy(url);
    // A wait for the turn expires only if the test fires its timer.
    const waits: (() => void)[] = [];
    const timers: (() => void)[] = [];
    const original = setTimeout;
    mock.method(globalThis, "setTimeout", (fire: () => void, time: number, ...rest: []) => {
      if (time === 1000) waits.push(fire);
      if (time >= idleTimeout / 6 && time <= idleTimeout / 3) timers.push(fire);
      return original(fire, time === 1000 ? idleTimeout : time, ...rest);
    });
    // The client takes a jump of the wall clock for a suspension.
    let suspended = 0;
    const wallClock = Date.now;
    mock.method(Date, "now", () => wallClock() + suspended);
    const ttl = 90_000;
    await using db = client(proxy.url, { idleTimeout, timeout: 60_000 });
    await db.cache("");
    await (kind === "lease" ? db.lease({ ttl }) : db.register("a", 1, { ttl }));
    const renewal = () => proxy.requests.find((path) => path.includes("/keepalive"));

    for (const [round, connections] of [2, 3, 3].entries()) {
      let release: (() => void) | undefined;
      proxy.requests = [];
      proxy.delay = (path) => path.includes("/txn") && new Promise<void>((resolve) => (release = resolve));
      await until(() => timers[round]);
      timers[round]();
      await until(() => release);
      waits.length = 0;
      suspended += ttl / 3;
      await until(() => waits.length || renewal());
      if (round === 1) {
        suspended += 5000;
        waits[0]();
        await until(renewal);
        assert.ok(Number(/timeout=(\d+)ms/.exec(renewal() ?? "")?.[1]) <= left - 4900);
      }
      release?.();
      await until(renewal);
      assert.equal(proxy.connections, connections);
    }
  });
}

withNode("idle connections are kept for 45 s, but do not keep the process alive", async (db, url) => {
  const requests: ClientRequest[] = [];
  const note = (message: unknown) => requests.push((message as { request: ClientRequest }).request);
  subscribe("http.client.request.start", note);
  await db.get("a").finally(() => unsubscribe("http.client.request.start", note));
  assert.equal(requests[0].socket?.timeout, 45_000);
  const script = `import("mmapd").then(({ connect }) => connect("${url}").get("a"))`;
  await promisify(execFile)(process.execPath, ["-e", script], { timeout: 40_000 });
});

withNode("a closed connection is retried once at the same node", async (_, url) => {
  using first = await startProxy(url);
  using second = await startProxy(url);
  await using db = client([first.url, second.url]);
  await Promise.all([db.count("a"), db.count("a"), db.count("a")]);
  // The client has not yet noticed that all three are closed.
  first.restart(url);
  await db.put("a", 1);
  first.drops = 1;
  await db.put("a", 2);
  assert.deepEqual([first.connections, second.connections], [5, 0]);
  first.drops = 9;
  await db.put("a", 3);
  assert.deepEqual([first.connections, second.connections], [6, 1]);
  assert.equal((await db.get("a"))?.version, 3);
});

withNode("a refused retry leaves the outcome unknown", async (_, url) => {
  using proxy = await startProxy(url);
  await using db = client(proxy.url, { deadline: 0 });
  await db.get("a");
  proxy.ignored = /./;
  const failed = assert.rejects(db.put("a", 1), { mayHaveApplied: true });
  await until(() => proxy.requests.length === 2);
  proxy[Symbol.dispose]();
  await failed;
});

/** A `fetch` whose next `remaining` requests time out at once. It lists their timeouts in milliseconds. */
function startOutage() {
  const outage = {
    remaining: 0,
    timeouts: [] as number[],
    async fetch(target: string, init: RequestInit) {
      if (!outage.remaining) return fetch(target, init);
      outage.remaining--;
      outage.timeouts.push(Number(/timeout=(\d+)ms/.exec(target)?.[1]));
      throw Object.assign(new Error("timed out"), { code: "CONNECT_TIMEOUT" });
    },
  };
  return outage;
}

withNode("timeouts back off by endpoint until a success", async (_, url) => {
  using proxy = await startProxy(url);
  const outage = startOutage();
  await using db = client([url, proxy.url], { fetch: outage.fetch, timeout: 60_000, deadline: 0 });
  const grant = () => assert.rejects(db.lease({ ttl: 20_000 }));
  outage.remaining = 10;
  await Promise.all([grant(), grant(), grant()]);
  while (outage.remaining) await grant();
  await db.get("a");
  outage.remaining = 1;
  await grant();
  const seconds = outage.timeouts.map((time) => time / 1000);
  assert.deepEqual(seconds, [10, 10, 10, 10, 20, 20, 40, 40, 60, 60, 10]);
});

withNode("a renewal and its pause keep to their share", async (_, url) => {
  using proxy = await startProxy(url);
  const outage = startOutage();
  await using db = client([url, proxy.url], { fetch: outage.fetch, timeout: 60_000 });
  await db.register("a", 1, { ttl: 150_000 });
  outage.remaining = 3;
  mock.method(Math, "random", () => 0.1);
  // The client takes this for a suspension, so the renewal is due.
  const wallClock = Date.now;
  mock.method(Date, "now", () => wallClock() + 50_000);
  await until(() => !outage.remaining);
  assert.deepEqual(outage.timeouts, [50_000, 50_000 - 250, 50_000 - 250 - 50]);
});

withNode("a new client skips crowded nodes once", async (_, url) => {
  using first = await startProxy(url);
  using second = await startProxy(url);
  using third = await startProxy(url);
  const proxies = [first, second, third];
  for (const [crowded, requests] of ["8,0,0", "3,5,0", "3,1,4", "6,1,1"].entries()) {
    for (const [index, proxy] of proxies.entries()) Object.assign(proxy, { crowded: index < crowded, requests: [] });
    await using db = client(proxies.map((proxy) => proxy.url));
    await Promise.all([db.get("a"), db.put("b", 1), db.put("c", 1)]);
    for (let n = 0; n < 3; n++) await db.put("b", n);
    const home = proxies[crowded % 3];
    home.crowded = true;
    for (let n = 0; n < 2; n++) await db.get("a");
    assert.equal(proxies.map((proxy) => proxy.requests.length).join(), requests);
    await until(() => proxies.every((proxy) => proxy === home || !proxy.open));
    assert.ok(home.open, "the other connections have merely expired");
  }
  first.connections = 0;
  await using lone = client(first.url);
  for (let n = 0; n < 3; n++) await lone.get("a");
  assert.equal(first.connections, 1);
});

withNode("a rolling restart leads back to the restarted node", async (_, url) => {
  using first = await startProxy(url);
  using second = await startProxy(url);
  using third = await startProxy(url);
  await using db = client([first.url, second.url, third.url]);
  const cache = await db.cache("");
  for (const [current, expected] of [
    [first, second],
    [second, first],
    [first, second],
  ]) {
    await cache.waitFor(await db.put("a", 1));
    current.drain();
    await until(() => [first, second, third].some((proxy) => proxy.watches.length));
    assert.equal(expected.watches.length, 1);
  }
  assert.equal(third.connections, 0);
});
