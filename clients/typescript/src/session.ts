// What belongs to one client. A scoped client has its own session, and shares the transport.

/// <reference lib="esnext.disposable" preserve="true" />

import { ClosedError } from "./errors.js";
import { type Access, checkOptions, type RequestOptions } from "./options.js";
import { Prefix } from "./prefix.js";
import { now, Scope } from "./time.js";
import type { Call, Transport } from "./transport.js";
import type { Key } from "./values.js";

/** @internal */
export class Session {
  readonly transport: Transport;
  readonly prefix: Prefix;
  /** Includes the resources of nested sessions. */
  readonly #resources = new Set<Resource>();
  readonly #cleanups = new Set<Promise<void>>();
  /** This session and its ancestors. A parent does not refer to its children, so they need not be closed. */
  readonly #lineage: Session[];
  #closing?: Promise<void>;
  #isClosed = false;

  constructor(transport: Transport, prefix = new Prefix(), ancestors: Session[] = []) {
    this.transport = transport;
    this.prefix = prefix;
    this.#lineage = [this, ...ancestors];
  }

  scoped(prefix: Key): Session {
    return new Session(this.transport, new Prefix(this.prefix.full(prefix)), this.#lineage);
  }

  /** Rejects options other than `signal` and the `known` ones. */
  check(name: string, access: Access, options: object, known = ""): void {
    checkOptions(name, access, options, `${known} signal`);
  }

  /** Checks the options of a call, and starts its timeout. */
  call(name: string, access: Access, options: RequestOptions, known = ""): Call {
    if (this.#lineage.some((session) => session.#isClosed)) throw new ClosedError("the client is closed");
    this.check(name, access, options, `${known} timeout`);
    const { signal, timeout } = options;
    if (timeout === undefined) return { signal };
    if (typeof timeout !== "number" || !(timeout > 0)) throw new TypeError("`timeout` must be a positive number");
    return { signal, until: now() + timeout };
  }

  add(resource: Resource): void {
    if (this.#lineage.some((session) => session.#closing)) throw new ClosedError("the client is closed");
    for (const session of this.#lineage) session.#resources.add(resource);
  }

  remove(resource: Resource): void {
    for (const session of this.#lineage) session.#resources.delete(resource);
  }

  /** Makes `close` wait for a cleanup, which must not fail. */
  finishInBackground(cleanup: Promise<void>): void {
    for (const session of this.#lineage) {
      session.#cleanups.add(cleanup);
      void cleanup.then(() => session.#cleanups.delete(cleanup));
    }
  }

  close(): Promise<void> {
    this.#closing ??= Promise.resolve().then(async () => {
      await Promise.all([...this.#resources].map((resource) => resource.close()));
      await Promise.all(this.#cleanups);
      this.#isClosed = true;
      if (this.#lineage.length === 1) this.transport.close();
    });
    return this.#closing;
  }
}

/** Something that runs until it is closed, or until its client is. */
export abstract class Resource implements AsyncDisposable {
  /** @internal */
  protected readonly session: Session;
  /** @internal */
  protected readonly life = new AbortController();
  #closing?: Promise<void>;

  /** @internal */
  constructor(session: Session) {
    this.session = session;
  }

  /** @internal */
  async open(signal?: AbortSignal): Promise<this> {
    this.session.add(this);
    const scope = new Scope(signal, this.life.signal);
    try {
      await this.start(scope.signal);
      scope.signal.throwIfAborted();
      return this;
    } catch (error) {
      await this.close();
      throw error;
    } finally {
      scope.end();
    }
  }

  /** @internal */
  protected abstract start(signal: AbortSignal): Promise<void>;

  /** @internal */
  protected abstract stop(): Promise<void>;

  /** Stops all background work, and releases what is held in the cluster. It can be called repeatedly. */
  close(): Promise<void> {
    // Deferred, because a listener of the signal may call this method again.
    this.#closing ??= Promise.resolve()
      .then(() => this.stop())
      .finally(() => this.session.remove(this));
    this.life.abort(new ClosedError("closed"));
    return this.#closing;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
