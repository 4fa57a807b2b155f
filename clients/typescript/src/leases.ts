// Leases that are renewed in the background.

import { LockLostError, MmapdError, PreconditionFailedError } from "./errors.js";
import { LossNotice } from "./notice.js";
import type { CallOptions } from "./options.js";
import { OtherClusterError, recast } from "./protocol.js";
import { type KeyClaim, Renewer } from "./renewer.js";
import type { Schema } from "./schema.js";
import { Resource, type Session } from "./session.js";
import { now, sleepUntil } from "./time.js";

export interface LeaseOptions extends CallOptions {
  /** How many milliseconds the lease outlives this process. The default is 10 s, and the minimum 1 s. */
  ttl?: number;
}

export interface LossOptions<T> {
  /** Called once if the lease or lock is lost, but not when it is closed. */
  onLost?: (lost: T) => unknown;
}

/** A lease that is renewed until it is closed. Closing revokes it, which deletes its keys. */
export class Lease extends Resource {
  /** @internal */
  onLoss?: (reason: unknown) => void;
  /** @internal */
  readonly notice = new LossNotice(this.life.signal);
  readonly #renewer: Renewer;
  readonly #deadline?: number;
  #tasks: Promise<void>[] = [];
  #checksAtClose = false;

  /** @internal */
  constructor(session: Session, ttl?: number, deadline?: number, claim?: KeyClaim) {
    super(session);
    this.#renewer = new Renewer(session.transport, ttl, claim);
    this.#deadline = deadline;
  }

  get id(): number {
    return this.#renewer.id;
  }

  /** Aborts before the lease can have expired, once it is known to be revoked, or when it is closed. */
  get signal(): AbortSignal {
    return this.notice.signal;
  }

  /** Like `signal.aborted`, but also exact while the event loop is blocked. */
  get lost(): boolean {
    return this.hasEnded && this.notice.reveal();
  }

  /** @internal `lost` for the client's own use. */
  get hasEnded(): boolean {
    this.#checkExpiry();
    return this.life.signal.aborted;
  }

  /** @internal */
  get endedBy(): unknown {
    return this.life.signal.reason;
  }

  /** @internal */
  get origin(): string | undefined {
    return this.#renewer.origin;
  }

  /** @internal The lock with which the lease was created. */
  get held(): Schema["LockHeld"] | undefined {
    return this.#renewer.held;
  }

  /** @internal Makes renewals fail once the lock is no longer held. */
  fence(headers: Record<string, string>, checksAtClose: boolean): void {
    this.#renewer.headers = { ...this.#renewer.headers, ...headers };
    this.#checksAtClose = checksAtClose;
  }

  /** @internal Renews the lease, and throws if its lock is gone. */
  async check(signal?: AbortSignal, deadline?: number): Promise<void> {
    const left = this.#renewer.validUntil - now();
    const state = (await this.#renewer.renew(left, signal, deadline ?? left)).get("mmapd-key-state");
    if (state && state !== "attached") throw new LockLostError("its key in etcd's queue is gone");
  }

  /** @internal */
  lose(cause: unknown): void {
    if (this.life.signal.aborted) return;
    const isEvicted = cause instanceof PreconditionFailedError && cause.code !== "other-cluster";
    const reason = isEvicted ? recast(cause, LockLostError) : cause;
    this.#checksAtClose = false;
    this.life.abort(reason);
    this.onLoss?.(reason);
    // This deletes the key of a deposed leader.
    if (isEvicted) void this.close();
  }

  override close(): Promise<void> {
    // After a blocked event loop, no timer has reported the loss yet.
    if (this.#tasks.length) this.#checkExpiry();
    return super.close();
  }

  /** @internal */
  protected async start(signal: AbortSignal): Promise<void> {
    await this.#renewer.grant(signal, this.#deadline);
    this.session.transport.clusters.leases.set(this.id, this);
    this.#tasks = [this.#keep(), this.#guard()].map((task) => task.catch((error) => this.lose(error)));
  }

  /** @internal */
  protected async stop(): Promise<void> {
    await Promise.all(this.#tasks);
    // The release of a lock that has created its lease tells whether it was still held.
    if (this.#checksAtClose && !this.held) await this.#checkFence();
    await this.#renewer.revoke(this.#checksAtClose && this.held ? this.onLoss : undefined);
    const claim = this.#renewer.unresolvedClaim;
    // The caller has stopped waiting.
    if (claim) this.session.finishInBackground(this.#renewer.withdraw(claim));
    const { leases } = this.session.transport.clusters;
    if (leases.get(this.id) === this) leases.delete(this.id);
  }

  #checkExpiry(): void {
    if (now() >= this.#renewer.validUntil) this.lose(new MmapdError(`lease ${this.id} was not renewed in time`));
  }

  /** Finds an eviction since the last renewal. Without a response, the lease's validity has to suffice. */
  async #checkFence(): Promise<void> {
    try {
      await this.check(undefined, 0);
    } catch (error) {
      if (error instanceof PreconditionFailedError || error instanceof OtherClusterError) this.onLoss?.(error);
    }
  }

  async #keep(): Promise<void> {
    await this.#renewer.sleepUntilDue(this.life.signal);
    while (!this.hasEnded) {
      await this.#renewer.inTurn(this.life.signal, async () => {
        if (!this.hasEnded) await this.check(this.life.signal);
      });
      await this.#renewer.sleepUntilDue(this.life.signal);
    }
  }

  async #guard(): Promise<void> {
    while (!this.hasEnded) await sleepUntil(() => this.#renewer.validUntil, this.life.signal);
  }
}
