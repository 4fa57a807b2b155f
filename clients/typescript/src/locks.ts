// Locks with fenced writes.

import {
  ClosedError,
  ConflictError,
  LockLostError,
  NotFoundError,
  PreconditionFailedError,
  UnavailableError,
} from "./errors.js";
import { campaign } from "./etcd.js";
import { GRACE_PAUSE, Grace } from "./grace.js";
import { type ConditionalOptions, Keys } from "./keys.js";
import { Lease, type LeaseOptions, type LossOptions } from "./leases.js";
import { quote } from "./log.js";
import { named, OtherClusterError, putRequest, type Request, recast } from "./protocol.js";
import type { Schema } from "./schema.js";
import type { Session } from "./session.js";
import { now, sleep } from "./time.js";
import type { Call, Reply } from "./transport.js";
import { duration, type Entry, type Key, keyText, percentEncode, toJson, type Value } from "./values.js";

export interface LockOptions extends LeaseOptions, LossOptions<Lock> {
  /**
   * Whether the end of `withLock` or `await using` throws `LockLostError` if the lock was lost before its release.
   * By default it does, unless there is an `onLost`, or the program has seen the loss through `lost`, `signal` or a
   * fenced write.
   */
  strict?: boolean;
  /** Fails with `ConflictError` if another client still holds the lock after so many milliseconds. 0 does not wait. */
  timeout?: number;
  /** Describes the holder in `mmapctl lock ls`. */
  owner?: string;
  /** Queues together with etcd clients of this name, so that they wait instead of failing. */
  etcd?: boolean;
  /** Takes the name as a prefix, and locks the first key with it that nobody has locked. See `Lock.entry`. */
  any?: boolean;
}

/** A held lock. Writes through it throw `LockLostError`, and change nothing, once the lock is no longer held. */
export class Lock extends Keys implements AsyncDisposable {
  readonly name: string;
  /** The fencing token, which grows with each holder. */
  readonly token: number;
  readonly lease: Lease;
  readonly #fence: Record<string, string>;
  readonly #entry?: Entry;
  /** Undefined if it depends on whether the program has seen the loss. */
  #isStrict?: boolean;
  #loss?: unknown;
  #isReleased = false;

  /** @internal */
  constructor(session: Session, name: Key, token: number, lease: Lease, entry?: Entry) {
    super(session);
    this.#entry = entry;
    this.name = keyText(name);
    this.token = token;
    this.lease = lease;
    this.#fence = { "mmapd-fence": `${percentEncode(session.prefix.full(name))};${token}` };
  }

  /** The key that the option `any` has locked, as it was read after the grant. It is also the lock's `name`. */
  get entry(): Entry {
    if (!this.#entry) throw new TypeError("only a lock with the option `any` has an entry");
    return this.#entry;
  }

  /** Aborts before the lock can have expired, within a third of the TTL after an eviction, or when it is released. */
  get signal(): AbortSignal {
    return this.lease.signal;
  }

  /** Like `signal.aborted`, but also exact while the event loop is blocked. */
  get lost(): boolean {
    return this.lease.lost;
  }

  /** Releases the lock. Unlike the end of a block, this never throws. */
  close(): Promise<void> {
    if (!this.#isReleased) {
      this.#isReleased = true;
      // Closing the client also ends the lock early.
      if (this.lease.hasEnded) this.#loss ??= this.lease.endedBy;
    }
    return this.lease.close();
  }

  /** `await using` reads this property at the start of its block, which must not run with a released lock. */
  get [Symbol.asyncDispose](): () => Promise<void> {
    if (this.#isReleased) throw new LockLostError(`the lock ${quote(this.name)} was released; acquire it again`);
    return () => this.endBlock();
  }

  /** @internal */
  async endBlock(): Promise<void> {
    await this.close();
    const cause = this.#loss;
    // A program that has closed its client knows that it holds no lock.
    const isStrict = this.#isStrict ?? !(this.lease.notice.isSeen || cause instanceof ClosedError);
    if (isStrict && cause) throw new LockLostError(`the lock ${quote(this.name)} was lost: ${cause}`, { cause });
  }

  /** @internal Begins to detect and report the lock's loss. */
  monitor({ strict, onLost }: LockOptions): this {
    const { log } = this.session.transport;
    this.#isStrict = strict ?? (onLost ? false : undefined);
    this.lease.fence(this.#fence, strict ?? true);
    this.lease.onLoss = (reason) => {
      this.#loss = reason;
      log.warn(`the lock ${quote(this.name)} was lost: ${reason}`);
      void log.callback("onLost", () => onLost?.(this));
    };
    return this;
  }

  /** @internal */
  async excludeEtcd(value: Value, end: number, signal?: AbortSignal): Promise<void> {
    const key = await campaign(this.session, this, value, end, signal);
    this.lease.fence({ ...this.#fence, "mmapd-check-key": percentEncode(this.session.prefix.full(key)) }, false);
    // Somebody may have released our lock during the wait.
    await this.lease.check(signal).catch((error) => {
      throw error instanceof PreconditionFailedError ? recast(error, LockLostError) : error;
    });
  }

  /** @internal */
  async proclaim(value: Value, signal?: AbortSignal): Promise<void> {
    const request = putRequest(this.session.prefix.full(this.name), value, { lease: this.lease.id });
    await this.write(request, {}, { signal, isUrgent: true });
  }

  /** @internal */
  protected override async write<T>(request: Request, options: ConditionalOptions, call: Call): Promise<Reply<T>> {
    const fenced = { ...request, headers: { ...request.headers, ...this.#fence }, origin: this.lease.origin };
    try {
      return await super.write<T>(fenced, options, call);
    } catch (error) {
      if (!(error instanceof PreconditionFailedError) || call.signal?.aborted) throw error;
      if (error.reason === "bound" || (options.ifRevision !== undefined && error.reason === "condition")) throw error;
      const lost = recast(error, LockLostError);
      this.lease.lose(lost);
      this.lease.notice.isSeen = true;
      throw lost;
    }
  }
}

/** Undefined if the key was deleted after it was locked. */
function lockOfKey(session: Session, held: Schema["LockHeld"] | undefined, lease: Lease): Lock | undefined {
  if (!held?.entry) return undefined;
  const entry = session.prefix.entryWithTtl(held.entry);
  return new Lock(session, entry.key, held.token, lease, entry);
}

/** Locks a key with one request. Throws `ConflictError` if none is free. */
async function lockFreeKey(session: Session, prefix: Key, options: LockOptions, deadline: number): Promise<Lock> {
  const claim = { prefix: session.prefix.full(prefix), owner: options.owner };
  for (;;) {
    const lease = await new Lease(session, options.ttl, deadline, claim).open(options.signal);
    const lock = lockOfKey(session, lease.held, lease);
    if (lock && !lease.lost) return lock.monitor(options);
    await lease.close();
  }
}

/**
 * Queues under a new lease until the lock is held. Revoking the lease leaves the queue or releases the lock.
 * @internal
 */
export async function acquire(session: Session, name: Key, options: LockOptions, proclaim?: Value): Promise<Lock> {
  const { ttl, timeout = Number.POSITIVE_INFINITY, owner, signal } = options;
  const { transport } = session;
  const route = named("POST", "locks", session.prefix.full(name));
  if (options.etcd) route.headers = { "mmapd-etcd-queue": "true" };
  const end = now() + timeout;
  const grace = new Grace(transport);
  const deadline = Math.min(timeout + transport.timeout, transport.deadline);
  if (options.any) {
    if (options.etcd) throw new TypeError("`any` cannot be combined with `etcd`");
    try {
      return await lockFreeKey(session, name, options, deadline);
    } catch (error) {
      if (!(error instanceof ConflictError) || now() >= end) throw error;
    }
  }
  let lease = await new Lease(session, ttl, deadline).open(signal);
  try {
    for (;;) {
      try {
        if (lease.lost) {
          await lease.close();
          lease = await new Lease(session, ttl, transport.timeout).open(signal);
        }
        const wait = Math.max(Math.min(end - now(), transport.timeout), 0);
        const body: Schema["LockRequest"] = { lease: lease.id, owner, any: options.any || undefined };
        if (wait) Object.assign(body, { wait: duration(wait), stay_queued: true });
        // Requests with the same lease share one place in the queue, so they need no idempotency key.
        const request = { ...route, body: toJson(body), wait, deadline: transport.timeout, origin: lease.origin };
        const held = await transport.send<Schema["LockHeld"]>(request, { signal, isUrgent: true });
        const lock = options.any
          ? lockOfKey(session, held.body, lease)
          : new Lock(session, name, held.body.token, lease);
        if (!lock) {
          await lease.close();
          continue;
        }
        if (options.etcd) await lock.excludeEtcd(proclaim === undefined ? (owner ?? "") : proclaim, end, signal);
        if (proclaim !== undefined) await lock.proclaim(proclaim, signal);
        if (!lease.lost) return lock.monitor(options);
      } catch (error) {
        if (now() < end && grace.covers(error)) {
          await sleep(GRACE_PAUSE, signal);
          continue;
        }
        const isExpected = [ConflictError, UnavailableError, NotFoundError, LockLostError, OtherClusterError].some(
          (Kind) => error instanceof Kind,
        );
        if (!isExpected || signal?.aborted) throw error;
        const isQueued = error instanceof ConflictError && error.code === "still-queued";
        if (now() >= end) {
          const why = options.any ? "no key is free below" : "another client still holds the lock";
          throw isQueued ? new ConflictError(`${why} "${keyText(name)}" after ${timeout} ms`) : error;
        }
        if (error instanceof UnavailableError)
          await sleep(Math.min(Math.max(error.retryAfter, 100), end - now()), signal);
        else if (isQueued) grace.reset();
        else await lease.close();
      }
    }
  } catch (error) {
    await lease.close();
    throw error;
  }
}
