// Sends the gets of one iteration of the event loop as one read-only transaction.

import { MmapdError, NotFoundError, UnavailableError } from "./errors.js";
import { named, type Request } from "./protocol.js";
import type { Schema } from "./schema.js";
import { now, onAbort, Scope } from "./time.js";
import type { Call, Transport } from "./transport.js";
import { toBase64, toJson } from "./values.js";

/** The server executes a transaction of so many single keys without a wait, as it does a get. */
const MAX_KEYS = 128;
/** These reject a transaction because of one key or its size, so each get needs a request of its own. */
const RETRY_SINGLY_STATUSES = [403, 413, 414, 422];

type Found = Schema["Envelope"] | undefined;

interface Get {
  key: Uint8Array;
  call: Call;
  resolve(found: Found | Promise<Found>): void;
  reject(error: unknown): void;
}

/** Sends the GET of one key. A missing key is no error. */
export async function readKey(
  transport: Transport,
  request: Request,
  call: Call,
): Promise<{ found: Found; cluster?: string }> {
  try {
    const { body, cluster } = await transport.send<Schema["Envelope"]>(request, call);
    return { found: body, cluster };
  } catch (error) {
    if (error instanceof NotFoundError && !call.signal?.aborted) return { found: undefined, cluster: error.cluster };
    throw error;
  }
}

export class Gets {
  readonly #transport: Transport;
  readonly #defer?: (flush: () => void) => void;
  #waiting: Get[] = [];

  /** Without `defer`, each get is sent at once. */
  constructor(transport: Transport, defer?: (flush: () => void) => void) {
    this.#transport = transport;
    this.#defer = defer;
  }

  /** A get never joins a request that was sent already, whose result could be stale. */
  get(key: Uint8Array, call: Call): Promise<Found> {
    const defer = this.#defer;
    if (!defer || !key.length) return this.#sendAlone(key, call);
    return new Promise((resolve, reject) => {
      if (this.#waiting.push({ key, call, resolve, reject }) === 1) defer(() => this.#flush());
    });
  }

  #flush(): void {
    const waiting = this.#waiting;
    this.#waiting = [];
    // A call's own timeout replaces the client's deadline, so the two kinds cannot share a request.
    for (const hasTimeout of [false, true]) {
      const gets = waiting.filter(({ call }) => (call.until !== undefined) === hasTimeout);
      for (let at = 0; at < gets.length; at += MAX_KEYS) {
        const [first, ...others] = gets.slice(at, at + MAX_KEYS) as [Get, ...Get[]];
        if (others.length) void this.#sendTogether([first, ...others]);
        else first.resolve(this.#sendAlone(first.key, first.call));
      }
    }
  }

  async #sendAlone(key: Uint8Array, call: Call, deadline?: number): Promise<Found> {
    return (await readKey(this.#transport, { ...named("GET", "keys", key), deadline }, call)).found;
  }

  /** The request lasts as long as any of its callers waits. */
  async #sendTogether(gets: Get[]): Promise<void> {
    const started = now();
    const until = gets[0]?.call.until && Math.max(...gets.map(({ call }) => call.until ?? 0));
    const waiting = new Set(gets);
    const shared = new AbortController();
    const unlinks = gets.map((get) =>
      onCancelOrTimeout(get.call, until, (reason) => {
        get.reject(reason);
        if (waiting.delete(get) && !waiting.size) shared.abort(reason);
      }),
    );
    let results: Schema["StepResult"][] = [];
    try {
      const call = { signal: shared.signal, until };
      ({ results } = (await this.#transport.send<Schema["TxnAnswer"]>(transaction(gets), call)).body);
    } catch (error) {
      if (!(error instanceof MmapdError && RETRY_SINGLY_STATUSES.includes(error.status ?? 0))) {
        for (const get of waiting) get.reject(error);
        return;
      }
    } finally {
      for (const unlink of unlinks) unlink();
    }
    const { deadline } = this.#transport;
    const left = deadline && Math.max(deadline - (now() - started), 1);
    for (const [at, get] of gets.entries()) {
      const result = results[at];
      // The response omits the values that exceed its size.
      if (result && "get" in result && !result.get.more) get.resolve(result.get.items[0]);
      else if (waiting.has(get)) get.resolve(this.#sendAlone(get.key, get.call, left));
    }
  }
}

function transaction(gets: Get[]): Request {
  const steps = gets.map(({ key }) => ({ get: { key_b64: toBase64(key) } }));
  // biome-ignore lint/suspicious/noThenProperty: the API's name for the field
  return { method: "POST", path: "/v1/txn", body: toJson({ then: steps }) };
}

/** Calls `leave` if a call is cancelled, or times out before the request does at `end`. Returns a function that stops this. */
function onCancelOrTimeout(
  { signal, until }: Call,
  end: number | undefined,
  leave: (reason: unknown) => void,
): () => void {
  if (until === undefined || until === end) return onAbort(signal, () => leave(signal?.reason));
  const scope = new Scope(signal);
  scope.expireIn(Math.max(until - now(), 0));
  onAbort(scope.signal, () => leave(scope.isExpired ? new UnavailableError("the call timed out") : signal?.reason));
  return () => scope.end();
}
