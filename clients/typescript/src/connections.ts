// HTTP on Node.js, Bun and Deno. Their global `fetch` has no common options for TLS. `undici` has, but Bun ignores
// them, and its calls of `require` fail in a bundled ES module.

import { Buffer } from "node:buffer";
import * as http from "node:http";
import * as https from "node:https";
import type { Reloading, Tls } from "./credentials.js";
import { type HttpResponse, isTlsFailure, StaleConnectionError } from "./protocol.js";
import { onAbort } from "./time.js";

/**
 * Idle connections outlast the intervals of renewals and probes, but not the 60 s after which many proxies close them.
 * The transport's queue bounds their number.
 */
const POOL = { keepAlive: true, timeout: 45_000 };

export class Connections {
  readonly #tls?: Reloading<Tls>;
  /** One for each origin. */
  readonly #pools = new Map<string, { tls?: Tls; agent: http.Agent }>();

  constructor(tls?: Reloading<Tls>) {
    this.#tls = tls;
  }

  async fetch(url: string, init: RequestInit, connectTimeout: number): Promise<HttpResponse> {
    if (!url.startsWith("https:")) return this.#send(url, init, connectTimeout);
    const tls = this.#tls?.get();
    try {
      return await this.#send(url, init, connectTimeout, tls);
    } catch (error) {
      if (!isTlsFailure(error) || this.#tls?.reload() === tls) throw error;
      return this.#send(url, init, connectTimeout, this.#tls?.get());
    }
  }

  closeIdle(url: string): void {
    const idle = this.#pools.get(new URL(url).origin)?.agent.freeSockets;
    for (const socket of Object.values(idle ?? {}).flat()) socket?.destroy();
  }

  close(): void {
    for (const { agent } of this.#pools.values()) agent.destroy();
  }

  /** The connections of a replaced agent finish their requests, and close once idle. */
  #agentFor({ origin, protocol }: URL, tls: Tls | undefined): http.Agent {
    const pool = this.#pools.get(origin);
    if (pool && pool.tls === tls) return pool.agent;
    this.closeIdle(origin);
    const agent = protocol === "https:" ? new https.Agent({ ...POOL, ...tls }) : new http.Agent(POOL);
    this.#pools.set(origin, { tls, agent });
    return agent;
  }

  #send(url: string, init: RequestInit, connectTimeout: number, tls?: Tls): Promise<HttpResponse> {
    const { method, headers, body, signal } = init;
    const isPlain = !url.startsWith("https:");
    const parsed = new URL(url);
    const agent = this.#agentFor(parsed, tls);
    return new Promise((resolve, reject) => {
      const request = (isPlain ? http : https).request(parsed, {
        method,
        headers: headers as Record<string, string>,
        agent,
      });
      let response: http.IncomingMessage | undefined;
      const fail = (error: unknown) => {
        reject(error);
        // After a complete response, the connection may already serve another request.
        if (!response?.readableEnded) request.destroy();
      };
      request.on("error", (cause: NodeJS.ErrnoException) => {
        const isStale = request.reusedSocket && (cause.code === "ECONNRESET" || cause.code === "EPIPE");
        reject(isStale ? new StaleConnectionError(cause.message, { cause }) : cause);
      });
      request.on("response", (message) => {
        response = message;
        resolve(adapt(message));
      });
      request.on("socket", (socket) => {
        if (!socket.connecting) return;
        const expire = () => fail(Object.assign(new Error("no connection in time"), { code: "CONNECT_TIMEOUT" }));
        const timer = setTimeout(expire, connectTimeout);
        socket.once(isPlain ? "connect" : "secureConnect", () => clearTimeout(timer));
        request.once("close", () => clearTimeout(timer));
      });
      request.end(body);
      // The signal belongs to this attempt, so the handler need not be removed.
      onAbort(signal ?? undefined, () => fail(signal?.reason));
    });
  }
}

function adapt(message: http.IncomingMessage): HttpResponse {
  // The reader reports errors, also those that occur before it reads.
  message.on("error", () => {});
  let chunks: AsyncIterator<Uint8Array> | undefined;
  const read = () => {
    chunks ??= message[Symbol.asyncIterator]();
    return chunks.next();
  };
  const status = message.statusCode ?? 0;
  // Events cost much less than the iterator.
  const text = () =>
    new Promise<string>((resolve, reject) => {
      const all: Uint8Array[] = [];
      if (message.destroyed) reject(message.errored ?? new Error("the connection was closed"));
      message.on("data", (chunk) => all.push(chunk));
      message.on("end", () => resolve(Buffer.concat(all).toString()));
      message.on("error", reject);
      message.on("close", () => message.readableEnded || reject(new Error("the connection was closed")));
    });
  return {
    status,
    ok: status >= 200 && status < 300,
    headers: { get: (name) => message.headers[name]?.toString() ?? null, has: (name) => name in message.headers },
    body: { getReader: () => ({ read }) },
    text,
    json: async () => JSON.parse(await text()),
  };
}
