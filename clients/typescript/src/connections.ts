// HTTP on Node.js, Bun and Deno. Their global `fetch` has no common options for TLS. `undici` has, but Bun ignores
// them, and its calls of `require` fail in a bundled ES module.

import { Buffer } from "node:buffer";
import * as http from "node:http";
import * as https from "node:https";
import type { Reloading, Tls } from "./credentials.js";
import { type HttpResponse, isTlsFailure } from "./protocol.js";
import { onAbort } from "./time.js";

/** Idle connections close before the shortest common timeout of proxies. The transport's queue bounds their number. */
const POOL = { keepAlive: true, timeout: 4000 };

export class Connections {
  readonly #connectTimeout: number;
  readonly #tls?: Reloading<Tls>;
  readonly #plain = new http.Agent(POOL);
  #secure?: { tls?: Tls; agent: https.Agent };

  constructor(connectTimeout: number, tls?: Reloading<Tls>) {
    this.#connectTimeout = connectTimeout;
    this.#tls = tls;
  }

  async fetch(url: string, init: RequestInit): Promise<HttpResponse> {
    if (!url.startsWith("https:")) return this.#send(url, init, this.#plain);
    const tls = this.#tls?.get();
    try {
      return await this.#send(url, init, this.#agentFor(tls));
    } catch (error) {
      if (!isTlsFailure(error) || this.#tls?.reload() === tls) throw error;
      return this.#send(url, init, this.#agentFor(this.#tls?.get()));
    }
  }

  close(): void {
    this.#plain.destroy();
    this.#secure?.agent.destroy();
  }

  /** The connections of a replaced agent finish their requests, and close once idle. */
  #agentFor(tls: Tls | undefined): https.Agent {
    if (!this.#secure || this.#secure.tls !== tls) this.#secure = { tls, agent: new https.Agent({ ...POOL, ...tls }) };
    return this.#secure.agent;
  }

  #send(url: string, { method, headers, body, signal }: RequestInit, agent: http.Agent): Promise<HttpResponse> {
    const isPlain = agent === this.#plain;
    return new Promise((resolve, reject) => {
      const request = (isPlain ? http : https).request(url, {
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
      request.on("error", reject);
      request.on("response", (message) => {
        response = message;
        resolve(adapt(message));
      });
      request.on("socket", (socket) => {
        if (!socket.connecting) return;
        const expire = () => fail(Object.assign(new Error("no connection in time"), { code: "CONNECT_TIMEOUT" }));
        const timer = setTimeout(expire, this.#connectTimeout);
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
  const chunks = message[Symbol.asyncIterator]();
  const status = message.statusCode ?? 0;
  const text = async () => {
    const all = [];
    for await (const chunk of chunks) all.push(chunk);
    return Buffer.concat(all).toString();
  };
  return {
    status,
    ok: status >= 200 && status < 300,
    headers: { get: (name) => message.headers[name]?.toString() ?? null, has: (name) => name in message.headers },
    body: { getReader: () => ({ read: () => chunks.next() }) },
    text,
    json: async () => JSON.parse(await text()),
  };
}
