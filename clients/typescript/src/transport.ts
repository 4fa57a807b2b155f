// Sends requests: queues them, chooses the node and retries.

import { Clusters } from "./clusters.js";
import {
  ClosedError,
  ConfigError,
  ConflictError,
  MmapdError,
  NotFoundError,
  PreconditionFailedError,
  UnauthenticatedError,
  UnavailableError,
} from "./errors.js";
import { Failover } from "./failover.js";
import { Gets } from "./gets.js";
import { Placement, Timeouts } from "./load.js";
import { Log } from "./log.js";
import type { ClientOptions } from "./options.js";
import {
  checkedToken,
  clusterOf,
  type HttpResponse,
  nodeUrls,
  OtherClusterError,
  type Request,
  type ResponseHeaders,
  responseError,
  StaleConnectionError,
  TokenUnavailableError,
  target,
  transportError,
} from "./protocol.js";
import { Queue } from "./queue.js";
import { abortable, backoff, now, Scope, sleep } from "./time.js";
import { duration, JSON_TYPE } from "./values.js";

/** What differs between runtimes. */
export interface Platform {
  fetch?: (url: string, init: RequestInit, connectTimeout: number) => Promise<HttpResponse>;
  closeIdle?: (url: string) => void;
  /** The first run of a token command, unless that has ended. */
  signIn?: () => Promise<void> | undefined;
  /** Looks for newer credentials, after a node has rejected this token. */
  reload?: (rejected: string) => void;
  /** Calls a function at the end of this iteration of the event loop. With it, concurrent gets share a request. */
  defer?: (flush: () => void) => void;
  close?: () => void;
}

export interface Call {
  signal?: AbortSignal;
  /** When the call fails, even in the middle of an attempt. */
  until?: number;
  /** Bypasses the queue, so that a burst of other requests cannot end a lease. */
  isUrgent?: boolean;
}

export interface Reply<T> {
  body: T;
  headers: ResponseHeaders;
  cluster: string | undefined;
}

/** The client waits this much longer than the server, so that the server can report the outcome. */
const GRACE = 1000;
const CONNECT_TIMEOUT = 2000;
/** The slowest transfer of a body that the client accepts. */
const BYTES_PER_MS = 256;
/** A call's own timeout counts against a node only if the node had this long to respond. */
const FAIR_WAIT = 50;
/** An attempt that is cancelled sooner says nothing about its node. */
const SUSPICIOUS_WAIT = 100;
/** A retry needs this much time, or a fifth of a short deadline. An interrupted write has an unknown outcome. */
const MIN_RETRY_TIME = 500;
/** A renewal or probe with less time left does not wait for its turn. */
const URGENT = 2000;
const MAX_TURN_WAIT = 1000;

/** Shortens a part of an attempt to the time that is left until the deadline. */
function limited(time: number, { cutoff = Number.POSITIVE_INFINITY }: Request): number {
  return Math.max(Math.min(time, cutoff - now()), 0);
}

export class Transport {
  readonly urls: string[];
  readonly timeout: number;
  readonly deadline: number;
  readonly idleTimeout: number;
  readonly log: Log;
  readonly clusters: Clusters;
  readonly gets: Gets;
  /** The connections of open streams, with their URLs. */
  readonly streams = new Map<Scope, string>();
  /** The current node is this number modulo the number of URLs. */
  node = 0;
  /** The node that the client moved to when a node last shut down. */
  #afterShutdown?: number;
  readonly #closed = new AbortController();
  readonly #token: NonNullable<ClientOptions["token"]>;
  readonly #platform: Platform;
  readonly #queue: Queue;
  readonly #periodic = new Queue(1);
  readonly #send: NonNullable<Platform["fetch"]>;
  readonly #timeouts = new Timeouts();
  readonly #placement: Placement;
  /** The URLs at which a node has responded. */
  readonly #proven = new Set<string>();
  readonly #respondedAt = new Map<string, number>();
  /** When the cluster last served a request from the queue. */
  #servedAt = Number.NEGATIVE_INFINITY;
  /** Why a request from the queue has missed its deadline since then. */
  #outage?: MmapdError;

  constructor(options: ClientOptions, platform: Platform = {}) {
    const { token, fetch: custom, maxConnections = 32 } = options;
    this.urls = nodeUrls(options.endpoints, { hasCredential: Boolean(token) });
    this.timeout = options.timeout ?? 5000;
    this.deadline = options.deadline ?? 30_000;
    this.idleTimeout = options.idleTimeout ?? 30_000;
    this.log = new Log(options.logger);
    this.clusters = new Clusters(this.log);
    this.gets = new Gets(this, platform.defer);
    this.#token = typeof token === "function" ? token : checkedToken(token ?? "");
    this.#platform = platform;
    this.#send = platform.fetch && !custom ? platform.fetch : (url, init) => (custom ?? fetch)(url, init);
    this.#placement = new Placement(this.urls.length);
    this.#queue = new Queue(maxConnections);
    if (!this.urls.length) throw new ConfigError("a client needs at least one endpoint");
    if (!(this.timeout > 0 && this.idleTimeout > 0 && maxConnections > 0))
      throw new ConfigError("`timeout`, `idleTimeout` and `maxConnections` must be positive");
  }

  /** Whether a rejected token may be replaced, because it comes from a file or a callback. */
  get reloadsToken(): boolean {
    return typeof this.#token !== "string";
  }

  /** Waits for the first run of a token command. A person may have to sign in, so deadlines start afterwards. */
  signIn(signal: AbortSignal): Promise<void> | undefined {
    const run = this.#platform.signIn?.();
    return run && abortable(run, signal);
  }

  url(node: number): string {
    return this.urls[node % this.urls.length] as string;
  }

  /** The additional pause before a retry at the current node. It takes at most half of the time until `end`. */
  retryPause(end: number): number {
    return Math.min(this.#timeouts.pause(this.url(this.node)), Math.max(end - now(), 0) / 2);
  }

  /** Throws if a failure is final. Otherwise moves on from the node, and returns the error to report. */
  failOver(failover: Failover, failure: MmapdError, node: number, origin: string | undefined): MmapdError {
    const { error, isFinal } = failover.judge(failure, this.url(node), origin);
    if (isFinal) {
      if (error instanceof OtherClusterError) this.clusters.adopt(error.cluster);
      throw error;
    }
    this.log.debug(`an attempt at ${this.url(node)} failed: ${failure.message}`);
    this.#leave(node, failure.isHung);
    return error;
  }

  /**
   * Leaves a node that is shutting down. If the previous endpoint's shutdown brought the client here, it goes back:
   * in a rolling restart, that node has restarted already, and the next one has not.
   */
  leaveDraining(node: number): void {
    if (this.node !== node) return;
    if (node === this.#afterShutdown) this.node += this.urls.length - 1;
    else this.#afterShutdown = ++this.node;
  }

  #timedOut(node: number, started: number): void {
    this.#timeouts.record(this.url(node), started);
    // If a firewall has dropped the idle connections too, each would cost another timeout.
    this.#platform.closeIdle?.(this.url(node));
  }

  #leave(node: number, isHung: boolean): void {
    // Another request may have moved on already.
    if (this.node === node) this.node++;
    const url = this.url(node);
    if (!isHung || url === this.url(this.node)) return;
    for (const [stream, at] of this.streams) {
      if (at === url) stream.abort(new UnavailableError("the node did not respond to another request"));
    }
  }

  /**
   * Lets renewals and probes take turns, so that they need only one connection although a busy node delays them.
   * After a twentieth of the time that is `left`, the call runs without its turn.
   */
  async inTurn(left: number, signal: AbortSignal, run: (waited: number) => Promise<void>): Promise<void> {
    if (left < URGENT) return run(0);
    const queuedAt = this.#periodic.isFull ? now() : undefined;
    const scope = new Scope(signal);
    scope.expireIn(Math.min(left / 20, MAX_TURN_WAIT));
    const hasTurn = await this.#periodic.enter(scope.signal);
    scope.end();
    try {
      signal.throwIfAborted();
      await run(queuedAt === undefined ? 0 : now() - queuedAt);
    } finally {
      if (hasTurn) this.#periodic.leave();
    }
  }

  /** Waits for a connection, and retries until the deadline. */
  async send<T>(request: Request, { signal, until, isUrgent }: Call = {}): Promise<Reply<T>> {
    const scope = new Scope(signal, this.#closed.signal);
    const progress: Progress = { mayHaveApplied: false };
    const deadline = request.deadline ?? this.deadline;
    const retryTime = Math.min(MIN_RETRY_TIME, deadline / 5);
    let patience = (request.wait ?? 0) + deadline - retryTime;
    if (until !== undefined) {
      patience = Number.POSITIVE_INFINITY;
      scope.expireIn(Math.max(until - now(), 0));
    }
    const run = (since: number) => {
      // Without an outage, the time in the queue does not count.
      const start = this.#outage ? since : now();
      const cutoff = deadline > 0 ? start + patience + retryTime : undefined;
      return this.#retry<T>({ ...request, cutoff }, since + patience, scope, progress);
    };
    try {
      const signIn = this.signIn(scope.signal);
      if (signIn) await signIn;
      return await (isUrgent ? run(now()) : this.#queued(run, patience, scope.signal));
    } catch (thrown) {
      signal?.throwIfAborted();
      let error = thrown;
      if (scope.isExpired) {
        const cause = progress.failure;
        error = new UnavailableError(`the call timed out${cause ? `: ${cause.message}` : ""}`, { cause });
      } else if (this.#closed.signal.aborted) {
        error = new ClosedError("the client is closed");
      }
      if (error instanceof MmapdError) {
        error.idempotencyKey = request.headers?.["idempotency-key"];
        error.mayHaveApplied = Boolean(error.idempotencyKey) && progress.mayHaveApplied;
      }
      throw error;
    } finally {
      scope.end();
    }
  }

  /** Waiting counts against the deadline only while nothing is served. An outage fails the queue, and a burst does not. */
  async #queued<T>(run: (since: number) => Promise<T>, patience: number, signal: AbortSignal): Promise<T> {
    const arrived = now();
    if (!(await this.#queue.enter(signal))) throw signal.reason;
    try {
      const since = Math.max(arrived, this.#servedAt);
      const cause = this.#outage;
      if (cause && now() - since >= (patience || this.timeout)) {
        throw new UnavailableError(`the deadline passed while waiting for a connection: ${cause.message}`, { cause });
      }
      try {
        const result = await run(since);
        this.#served();
        return result;
      } catch (error) {
        if (error instanceof UnavailableError) this.#outage = error;
        else if (error instanceof MmapdError && error.code) this.#served();
        throw error;
      }
    } finally {
      this.#queue.leave();
    }
  }

  #served(): void {
    this.#servedAt = now();
    this.#outage = undefined;
  }

  async #retry<T>(request: Request, end: number, scope: Scope, progress: Progress): Promise<Reply<T>> {
    const failover = new Failover(this.urls);
    for (let failures = 1; ; failures++) {
      const node = failover.choose(this.node);
      const asked = now();
      try {
        return await this.attempt<T>(request, node, scope.signal);
      } catch (failure) {
        if (!(failure instanceof MmapdError)) throw failure;
        // The cluster stores these results under the idempotency key, so they cover all attempts.
        const isStored = [PreconditionFailedError, NotFoundError, ConflictError].some(
          (Kind) => failure instanceof Kind,
        );
        progress.mayHaveApplied = !isStored && (progress.mayHaveApplied || failure.mayHaveApplied);
        // Calls with a short timeout would otherwise stay on a hung node for good.
        if (scope.isExpired && now() - asked >= FAIR_WAIT) {
          this.#timedOut(node, asked);
          this.#leave(node, true);
        } else if (scope.signal.aborted && !request.wait) {
          this.#noteCancellation(node, asked);
        }
        scope.signal.throwIfAborted();
        if (failover.isSearching && failure.isHung && limited(1, request) < 1) throw failure;
        const error = this.failOver(failover, failure, node, request.origin);
        progress.failure = error;
        if (failover.isSearching) continue;
        let pause = failures < this.urls.length ? 0 : backoff(failures - this.urls.length);
        if (error instanceof UnavailableError) pause = Math.max(pause, error.retryAfter);
        if (now() + pause >= end) throw error;
        await sleep(pause + this.retryPause(end - pause), scope.signal);
      }
    }
  }

  /** A caller's own timeout would otherwise keep the client on a hung node. Watches and other requests stay. */
  #noteCancellation(node: number, asked: number): void {
    const hasResponded = (this.#respondedAt.get(this.url(node)) ?? Number.NEGATIVE_INFINITY) >= asked;
    if (now() - asked >= SUSPICIOUS_WAIT && !hasResponded) this.#leave(node, false);
  }

  async attempt<T>(request: Request, node: number, signal: AbortSignal): Promise<Reply<T>> {
    const scope = new Scope(signal);
    const wasCurrent = node === this.node;
    try {
      const response = await this.open(request, node, scope);
      const { headers } = response;
      const size = Number(headers.get("content-length") ?? 1 << 20);
      if (!request.timeout) scope.expireIn(limited(this.timeout + size / BYTES_PER_MS, request));
      const body = await response.json().catch((cause) => Promise.reject(transportError(this.url(node), cause, scope)));
      return { body: body as T, headers, cluster: clusterOf(headers) };
    } finally {
      scope.end();
      // A watch that began at a skipped node stays there, and its probes keep their connection.
      if (wasCurrent && this.#placement.skipped.includes(node)) this.#platform.closeIdle?.(this.url(node));
    }
  }

  /** Returns a successful response, whose body is yet to be read. */
  async open(request: Request, node: number, scope: Scope): Promise<HttpResponse> {
    const token = await this.#currentToken(request, scope);
    try {
      return await this.#fetch(request, node, token, scope);
    } catch (error) {
      if (!(error instanceof UnauthenticatedError)) throw error;
      this.#platform.reload?.(token);
      try {
        const renewed = await this.#currentToken(request, scope);
        if (renewed === token) throw error;
        return await this.#fetch(request, node, renewed, scope);
      } catch (last) {
        if (last instanceof MmapdError) last.mayHaveApplied ||= error.mayHaveApplied;
        throw last;
      }
    }
  }

  async #currentToken(request: Request, scope: Scope): Promise<string> {
    const source = this.#token;
    if (typeof source === "string") return source;
    scope.expireIn(limited(this.timeout, request));
    const token = await abortable(
      Promise.resolve().then(() => source()),
      scope.signal,
    ).catch((cause) => {
      if (cause instanceof TokenUnavailableError) throw cause;
      throw new UnavailableError(`the token callback failed: ${cause}`, { cause });
    });
    return checkedToken(token);
  }

  async #fetch(request: Request, node: number, token: string, scope: Scope): Promise<HttpResponse> {
    scope.signal.throwIfAborted();
    const started = now();
    const url = this.url(node);
    const { method, body } = request;
    const headers: Record<string, string> = {
      accept: JSON_TYPE,
      ...(token && { authorization: `Bearer ${token}` }),
      ...(body && { "content-type": JSON_TYPE }),
      ...this.clusters.requestHeaders(request.origin),
    };
    const factor = this.#timeouts.factor(url);
    const wanted = (request.timeout ?? this.timeout) * (request.backsOff ? factor : 1);
    // The server responds a little before the deadline, so that it can report the outcome.
    const left = limited(Number.POSITIVE_INFINITY, request) - (request.wait ?? 0);
    const usable = Math.max(left - Math.min(GRACE, left / 5), 50);
    const timeout = Math.max(Math.min(this.timeout, wanted, usable), 50);
    // An invalid argument must not pass for a network error.
    const path = target(request, duration(timeout));
    for (const [name, value] of Object.entries(request.headers ?? {})) {
      headers[name] = String(value).trim();
      if (/[^\t -~\x80-\xff]/.test(headers[name])) throw new TypeError(`the ${name} has invalid characters`);
    }
    const grace = request.timeout ? 0 : GRACE;
    scope.expireIn(limited(timeout + (request.wait ?? 0) + grace + (body?.length ?? 0) / BYTES_PER_MS, request));
    const init = { method, headers, body, signal: scope.signal, cache: "no-store", redirect: "manual" } as RequestInit;
    const send = () => this.#send(url + path, init, Math.min(this.timeout, CONNECT_TIMEOUT * factor, usable));
    // If so, the node may have received the first request.
    let isResent = false;
    let response: HttpResponse;
    let error: MmapdError | undefined;
    try {
      try {
        response = await send();
      } catch (cause) {
        if (!(cause instanceof StaleConnectionError) || now() - started >= timeout) throw cause;
        // The retry needs a new connection, because the other idle ones are probably closed too.
        this.#platform.closeIdle?.(url);
        isResent = true;
        response = await send();
      }
      // A success without this header comes from another server.
      if (!response.ok || !response.headers.has("mmapd-node")) {
        error = responseError(url, response, await response.text(), this.#proven.has(url));
      }
    } catch (cause) {
      const failure = transportError(url, cause, scope);
      failure.mayHaveApplied ||= isResent;
      if (failure.isHung) this.#timedOut(node, started);
      throw failure;
    }
    this.#respondedAt.set(url, now());
    if (error) error.mayHaveApplied ||= isResent;
    if (!(error instanceof UnavailableError || error instanceof ConfigError)) {
      this.#timeouts.reset();
      const isCrowded = response.headers.get("mmapd-crowded") === "true";
      if (node === this.node && this.#placement.skips(node, isCrowded)) this.#leave(node, false);
    }
    if (!error || error.code) this.#proven.add(url);
    this.clusters.notePredecessors(response.headers);
    if (!(error instanceof OtherClusterError)) this.clusters.adopt(clusterOf(response.headers));
    if (error) throw error;
    return response;
  }

  close(): void {
    this.#closed.abort();
    this.#platform.close?.();
  }
}

/** What the attempts at a request have shown. */
interface Progress {
  mayHaveApplied: boolean;
  failure?: MmapdError;
}
