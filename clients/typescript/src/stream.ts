// A stream of changes that continues on another node, without gaps or duplicates.
//
// A node that is cut off from the quorum still sends progress messages. The stream therefore probes its node with a
// linearizable read at random intervals. The probes also bound the age of a cache. They have their own timer, because a
// write reaches all streams at once and would align them.

import { CompactedError, MmapdError, UnavailableError } from "./errors.js";
import { Failover } from "./failover.js";
import { GRACE_PAUSE, Grace } from "./grace.js";
import { quote } from "./log.js";
import type { Prefix } from "./prefix.js";
import { clusterOf, OtherClusterError, type Request, transportError } from "./protocol.js";
import type { Schema } from "./schema.js";
import type { Session } from "./session.js";
import { backoff, now, Scope, sleep } from "./time.js";
import type { Transport } from "./transport.js";
import { type Key, keyText, toJson, type WatchEvent } from "./values.js";

/** The most probes within the idle timeout. */
const PROBES = 6;

/** A stream warns once it has failed so many times on each endpoint. */
const QUIET_FAILURES = 3;

export interface Selector {
  kind: "key" | "prefix";
  key: Key;
  previous?: boolean;
}

/** @internal */
export class ChangeStream {
  /** Every write that was acknowledged before this time has been consumed. */
  currentAt = Number.NEGATIVE_INFINITY;
  /** The cluster to which the position belongs. */
  origin?: string;
  readonly #transport: Transport;
  readonly #prefix: Prefix;
  readonly #name: string;
  readonly #query: Request["query"];
  #position?: number;
  /** The position up to which the reader has processed the events. */
  #consumed = -1;
  #failures = 0;
  /** Why the last connection failed, until the next one delivers. */
  #connectionError?: MmapdError;
  /** It outlasts the connection, because a node without a quorum accepts a new one. */
  #probeError?: UnavailableError;
  /** The probes whose revision the stream has not reached. */
  #pending: { revision: number; asked: number }[] = [];

  constructor({ transport, prefix }: Session, { kind, key, previous }: Selector, after?: number, origin?: string) {
    this.#transport = transport;
    this.#prefix = prefix;
    this.#name = quote(keyText(prefix.full(key)));
    this.#query = { [kind]: prefix.full(key), prev: previous ? "true" : undefined };
    this.origin = origin;
    this.#position = after;
  }

  get error(): MmapdError | undefined {
    // A lost quorum explains an unavailable node, but not a rejected token or certificate.
    const error = this.#connectionError;
    if (error && !(error instanceof UnavailableError)) return error;
    return this.#probeError ?? error;
  }

  /** Yields progress messages as events without changes. The deadline applies only until the first event. */
  async *events(signal: AbortSignal, deadline = Number.POSITIVE_INFINITY): AsyncGenerator<WatchEvent, never> {
    const transport = this.#transport;
    let failover: Failover | undefined;
    const grace = new Grace(transport);
    let hasStarted = false;
    await transport.signIn(signal);
    let end = now() + deadline;
    for (;;) {
      const node = failover?.choose(transport.node) ?? transport.node;
      try {
        for await (const event of this.#connection(node, signal)) {
          end = Number.POSITIVE_INFINITY;
          this.#connectionError = undefined;
          failover = undefined;
          hasStarted = true;
          grace.reset();
          yield event;
          signal.throwIfAborted();
        }
        throw new UnavailableError(`${transport.url(node)} ended the stream`);
      } catch (failure) {
        signal.throwIfAborted();
        if (!(failure instanceof MmapdError)) throw failure;
        failure.mayHaveApplied = false;
        if (hasStarted && grace.covers(failure)) {
          this.#connectionError = failure;
          await sleep(GRACE_PAUSE, signal);
          continue;
        }
        failover ??= new Failover(transport.urls);
        const error = transport.failOver(failover, failure, node, this.origin);
        this.#connectionError = error;
        if (failover.isSearching) continue;
        if (now() >= end) throw error;
        if (++this.#failures === QUIET_FAILURES * transport.urls.length) {
          transport.log.warn(`the watch of ${this.#name} is disconnected, and keeps retrying: ${error}`);
        }
        const pause = backoff(this.#failures) + transport.retryPause(end);
        await sleep(Math.max(pause, error instanceof UnavailableError ? error.retryAfter : 0), signal);
      }
    }
  }

  async *#connection(node: number, signal: AbortSignal): AsyncGenerator<WatchEvent, void> {
    const transport = this.#transport;
    const scope = new Scope(signal);
    const url = transport.url(node);
    transport.streams.set(scope, url);
    let probeFailure: unknown;
    try {
      // With `text/event-stream` alone, a node would take a browser for an `EventSource`, and hide errors.
      const headers: Record<string, string> = { accept: "text/event-stream, application/problem+json" };
      if (this.#position !== undefined) headers["last-event-id"] = String(this.#position);
      const request = { method: "GET", path: "/v1/watch", query: this.#query, headers, origin: this.origin };
      const response = await transport.open(request, node, scope);
      if (!response.body) return;
      const cluster = clusterOf(response.headers);
      const reader = response.body.getReader();
      const parser = new EventParser();
      let isProbing = false;
      for (;;) {
        scope.expireIn(transport.idleTimeout);
        const { value } = await reader.read().catch((cause) => Promise.reject(transportError(url, cause, scope)));
        scope.expireIn(Number.POSITIVE_INFINITY);
        if (probeFailure) throw probeFailure;
        if (!value) return;
        for (const { event, data } of parser.feed(value)) {
          if (event === "draining") transport.leaveDraining(node);
          // Other messages end the stream. The next request then fails with the details, or succeeds.
          if (event !== "change" && event !== "progress") continue;
          if (transport.clusters.isSuperseded(cluster)) return;
          this.origin = cluster ?? this.origin;
          const { revision, events = [] }: Schema["WatchChange"] = JSON.parse(data ?? "");
          if (revision !== this.#position) {
            this.#failures = 0;
            this.#probeError = undefined;
          }
          this.#position = revision;
          yield { revision, changes: events.map((body) => this.#prefix.change(body)) };
        }
        this.#consumed = this.#position ?? -1;
        this.#confirm();
        if (isProbing) continue;
        isProbing = true;
        this.#keepProbing(node, scope.signal).catch((error) => {
          if (scope.signal.aborted) return;
          probeFailure = error;
          if (error instanceof UnavailableError) this.#probeError = error;
          scope.abort(error);
        });
      }
    } catch (error) {
      throw probeFailure ?? error;
    } finally {
      transport.streams.delete(scope);
      scope.abort();
      scope.end();
    }
  }

  #confirm(): void {
    while (this.#pending[0] && this.#pending[0].revision <= this.#consumed) {
      this.currentAt = this.#pending[0].asked;
      this.#pending.shift();
    }
  }

  async #keepProbing(node: number, signal: AbortSignal): Promise<never> {
    for (;;) {
      await sleep(((1 + Math.random()) * this.#transport.idleTimeout) / PROBES, signal);
      await this.#transport.inTurn(this.#transport.idleTimeout, signal, () => this.#probe(node, signal));
      this.#probeError = undefined;
      this.#confirm();
    }
  }

  async #probe(node: number, signal: AbortSignal): Promise<void> {
    const asked = now();
    // The stream may overtake the probe's response.
    const position = this.#position ?? 0;
    let revision: number;
    try {
      // An empty transaction needs no permission.
      const request = { method: "POST", path: "/v1/txn", body: toJson({}), origin: this.origin };
      revision = (await this.#transport.attempt<Schema["TxnAnswer"]>(request, node, signal)).body.revision;
    } catch (error) {
      if (error instanceof OtherClusterError) throw error;
      // Another node would apply the same rate limit.
      if (error instanceof MmapdError && (!(error instanceof UnavailableError) || error.status === 429)) return;
      throw error;
    }
    if (revision < position) {
      throw new CompactedError(`the cluster is at revision ${revision}, before the watch's ${position}`);
    }
    this.#failures = 0;
    this.#pending = [...this.#pending.slice(-63), { revision, asked }];
  }
}

/** Splits Server-Sent Events into their fields. A node sends the data in one line. */
class EventParser {
  readonly #decoder = new TextDecoder();
  #line = "";
  #fields: Record<string, string> = {};

  *feed(chunk: Uint8Array): Generator<Record<string, string>> {
    const ends = this.#decoder.decode(chunk, { stream: true }).split("\n");
    const rest = ends.pop();
    for (const end of ends) {
      const line = (this.#line + end).trim();
      this.#line = "";
      const colon = line.indexOf(":");
      if (line) {
        this.#fields[line.slice(0, colon)] = line.slice(colon + 1).trim();
      } else {
        yield this.#fields;
        this.#fields = {};
      }
    }
    this.#line += rest;
  }
}
