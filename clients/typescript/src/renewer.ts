// The requests that grant, renew and revoke a lease. They bypass the queue.

import { MmapdError, NotFoundError, UnauthenticatedError, UnavailableError } from "./errors.js";
import { asWrite, named, OtherClusterError, type Request, type ResponseHeaders } from "./protocol.js";
import type { Schema } from "./schema.js";
import { now, sleep, sleepUntil } from "./time.js";
import type { Transport } from "./transport.js";
import { duration, fromBase64, toJson } from "./values.js";

/** The part of the TTL for which the client relies on a renewal. The rest covers late timers and clock drift. */
const TRUSTED = 0.95;

/** Whether an error says that the cluster does not have the lease. */
export function isGone(error: unknown): boolean {
  return error instanceof NotFoundError || error instanceof OtherClusterError;
}

/** A request for any key of a prefix, which creates the lease of its lock. That lease ends with the lock's release. */
export interface KeyClaim {
  prefix: Uint8Array;
  owner?: string;
}

/** Manages one lease at a time. */
export class Renewer {
  id = 0;
  origin?: string;
  /** Sent with each renewal, to check a lock or a key. */
  headers?: Record<string, string>;
  validUntil = Number.NEGATIVE_INFINITY;
  readonly ttl: number;
  /** The response to a `KeyClaim`. */
  held?: Schema["LockHeld"];
  /** A claim that was cancelled or has failed, and may have locked a key. */
  unresolvedClaim?: Request;
  readonly #transport: Transport;
  readonly #claim?: KeyClaim;

  constructor(transport: Transport, ttl = 10_000, claim?: KeyClaim) {
    this.#claim = claim;
    this.#transport = transport;
    this.ttl = ttl;
  }

  /** A timeout that leaves time to try every node. */
  #shareOf(time: number): number {
    return Math.max(time / this.#transport.urls.length, 50);
  }

  #grantRequest(): Request {
    const ttl = duration(this.ttl);
    if (!this.#claim) return { method: "POST", path: "/v1/leases", body: toJson({ ttl }) };
    const { prefix, owner } = this.#claim;
    return { ...named("POST", "locks", prefix), body: toJson({ any: true, will_renew: true, ttl, owner }) };
  }

  async #create(request: Request, signal?: AbortSignal): Promise<void> {
    try {
      const call = { signal, isUrgent: true };
      const { body, cluster } = await this.#transport.send<Schema["LeaseMade" | "LockHeld"]>(request, call);
      if ("token" in body) this.held = body;
      this.id = "token" in body ? body.lease : body.id;
      this.origin = cluster;
    } catch (error) {
      const isUnknown = signal?.aborted || (error instanceof MmapdError && error.mayHaveApplied);
      if (this.#claim && isUnknown) this.unresolvedClaim = request;
      throw error;
    }
  }

  async grant(signal: AbortSignal, deadline?: number): Promise<void> {
    signal.throwIfAborted();
    const request = { ...this.#grantRequest(), timeout: this.#shareOf(this.ttl), backsOff: true, deadline };
    for (;;) {
      // Any attempt may have created the lease, so its lifetime counts from the first one.
      const asked = now();
      await this.#create(asWrite(request), signal);
      this.validUntil = asked + this.ttl * TRUSTED;
      try {
        if (now() - asked >= this.ttl / 3) await this.renew(this.ttl, signal, deadline);
        return;
      } catch (error) {
        if (!isGone(error)) throw error;
      }
    }
  }

  async renew(left: number, signal?: AbortSignal, deadline = this.#transport.deadline): Promise<ResponseHeaders> {
    const end = now() + deadline;
    const share = this.#shareOf(left);
    const request: Request = {
      method: "POST",
      path: `/v1/leases/${this.id}/keepalive`,
      deadline: 0,
      headers: this.headers,
      origin: this.origin,
    };
    let pause = 0;
    for (;;) {
      const asked = now();
      // While the lease is valid, an attempt and the pause before it fit into the endpoint's share.
      request.backsOff = asked >= this.validUntil;
      request.timeout = request.backsOff ? share : Math.max(share - pause, share / 2);
      try {
        const { headers, cluster } = await this.#transport.send(request, { signal, isUrgent: true });
        this.origin ??= cluster;
        this.validUntil = asked + this.ttl * TRUSTED;
        return headers;
      } catch (error) {
        const awaitsToken = error instanceof UnauthenticatedError && this.#transport.reloadsToken;
        if (!(error instanceof UnavailableError || awaitsToken)) throw error;
        pause = Math.min(this.ttl / 50, 250) + this.#transport.retryPause(end);
        if (now() < this.validUntil) pause = Math.min(pause, share / 2);
        if (error instanceof UnavailableError) pause = Math.max(pause, error.retryAfter);
        if (now() + pause >= end) throw error;
        await sleep(pause, signal);
      }
    }
  }

  sleepUntilDue(signal: AbortSignal, pause = sleep): Promise<void> {
    return sleepUntil(() => this.validUntil - (this.ttl * 2) / 3, signal, pause);
  }

  inTurn(signal: AbortSignal, renew: (waited: number) => Promise<void>): Promise<void> {
    return this.#transport.inTurn(this.validUntil - now(), signal, renew);
  }

  #revokeRequest(): Request {
    if (!this.held) return { method: "DELETE", path: `/v1/leases/${this.id}` };
    const { name, name_b64, token } = this.held;
    return named("DELETE", "locks", name ?? fromBase64(name_b64 ?? ""), { token });
  }

  /** Releases the lock that `claim` may have taken, which would block a key for a whole TTL. */
  async withdraw(claim: Request): Promise<void> {
    // The idempotency key finds the lock, or makes a delayed copy of the request harmless.
    await this.#create({ ...claim, deadline: this.#transport.timeout }).catch(() => {});
    await this.revoke();
  }

  /** A lease that cannot be revoked is left to expire. `onGone` is called if there was nothing to revoke. */
  async revoke(onGone?: (error: unknown) => void): Promise<void> {
    if (!this.id) return;
    const deadline = Math.min(this.ttl, this.#transport.timeout);
    const request = { ...this.#revokeRequest(), timeout: this.#shareOf(this.ttl), deadline };
    try {
      await this.#transport.send(asWrite({ ...request, origin: this.origin }), { isUrgent: true });
    } catch (error) {
      if (isGone(error)) onGone?.(error);
      else this.#transport.log.warn(`lease ${this.id} was not revoked, and will expire: ${error}`);
    }
  }
}
