// Nodes, proxies and clients for the tests.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { pipeline } from "node:stream";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type Client, type ConnectOptions, connect } from "mmapd";
import { startNode } from "mmapd/testing";

export const PATIENCE = { timeout: 120_000 };

// The developer's own cluster and credentials must not take part.
for (const name of Object.keys(process.env)) if (name.startsWith("MMAPD_")) delete process.env[name];
process.env.XDG_CONFIG_HOME = process.cwd();

export type LoggingClient = Client & { warnings: string[] };

export function client(endpoints: string | string[], options: ConnectOptions = {}): LoggingClient {
  const warnings: string[] = [];
  const logger = { warn: (message: string) => warnings.push(message) };
  return Object.assign(connect({ endpoints, logger, ...options }), { warnings });
}

export function withNode(name: string, body: (db: LoggingClient, url: string) => Promise<void>) {
  test(name, PATIENCE, async () => {
    await using node = await startNode();
    await using db = client(node.url);
    await body(db, node.url);
  });
}

export async function until(condition: () => unknown): Promise<void> {
  const end = Date.now() + PATIENCE.timeout / 2;
  while (!(await condition())) {
    assert.ok(Date.now() < end, `timed out waiting for ${condition}`);
    await sleep(10);
  }
}

export async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all = [];
  for await (const item of items) all.push(item);
  return all;
}

export async function startProxy(first: string) {
  let target: string | number = first;
  const server = createServer(async (incoming, outgoing) => {
    const { url = "", method, headers } = incoming;
    proxy.requests.push(url);
    if (proxy.ignored?.test(url)) return;
    if (proxy.delay) await proxy.delay(url);
    if (typeof target === "number") return void outgoing.writeHead(target).end();
    const forwarded = request(target + url, { method, headers }, (response) => {
      if (proxy.drops > 0) {
        proxy.drops--;
        response.resume();
        return void outgoing.destroy();
      }
      if (proxy.crowded) response.headers["mmapd-crowded"] = "true";
      if (url.startsWith("/v1/watch")) proxy.watches.push(outgoing);
      pipeline(response, outgoing.writeHead(response.statusCode ?? 502, response.headers), () => {});
    });
    incoming.pipe(forwarded).on("error", () => outgoing.destroy());
  }).listen(0, "127.0.0.1");
  server.keepAliveTimeout = 0;
  server.on("connection", (socket) => {
    proxy.connections++;
    proxy.open++;
    socket.on("close", () => proxy.open--);
  });
  await once(server, "listening");
  const proxy = {
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    connections: 0,
    open: 0,
    /** So many of the next requests reach the node, but their connection is closed instead of a response. */
    drops: 0,
    crowded: false,
    requests: [] as string[],
    watches: [] as ServerResponse[],
    /** These requests get no response. */
    ignored: undefined as RegExp | undefined,
    /** Each request waits for the result. */
    delay: undefined as ((url: string) => unknown) | undefined,
    /** Drops all connections. Then forwards to a URL, or responds with a status. */
    restart(next: string | number) {
      target = next;
      proxy.requests = [];
      server.closeAllConnections();
    },
    /** Ends the watches as a node does that shuts down. */
    drain() {
      for (const watch of proxy.watches.splice(0)) watch.end("event: draining\ndata: {}\n\n");
    },
    [Symbol.dispose]: () => server.close().closeAllConnections(),
  };
  return proxy;
}
