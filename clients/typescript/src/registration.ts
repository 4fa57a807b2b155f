// Keys that exist while their process lives.

import { MmapdError } from "./errors.js";
import { quote } from "./log.js";
import { asWrite, putRequest, type Request } from "./protocol.js";
import { isGone, Renewer } from "./renewer.js";
import { Resource, type Session } from "./session.js";
import { now, sleep, sleepInBackground } from "./time.js";
import { type Key, keyText, percentEncode, type Value } from "./values.js";

/**
 * A key that exists while this process lives. It is written again if a lease's end removes it, but not after a deletion.
 * A deleted key that is restored on the same lease, as by `mmapctl undo`, is registered again.
 */
export class Registration extends Resource {
  readonly #renewer: Renewer;
  readonly #key: Uint8Array;
  readonly #put: Request;
  #state: "unwritten" | "attached" | "replaced" | "deleted" = "unwritten";
  #error?: Error;
  #task?: Promise<void>;

  /** @internal */
  constructor(session: Session, key: Key, value: Value, ttl?: number) {
    super(session);
    this.#renewer = new Renewer(session.transport, ttl);
    this.#key = session.prefix.full(key);
    this.#put = putRequest(this.#key, value, {});
  }

  /** Whether the key existed at the last renewal, and the lease is certainly valid. */
  get active(): boolean {
    const exists = this.#state === "attached" || this.#state === "replaced";
    return exists && !this.life.signal.aborted && now() < this.#renewer.validUntil;
  }

  /** Why the last renewal failed, or that the key was deleted. */
  get error(): Error | undefined {
    return this.#error;
  }

  /** @internal */
  protected async start(signal: AbortSignal): Promise<void> {
    await this.#refresh(signal);
    this.#task = this.#keep(this.life.signal);
  }

  /** @internal */
  protected async stop(): Promise<void> {
    await this.#task;
    await this.#renewer.revoke();
  }

  #warn(what: string): void {
    this.session.transport.log.warn(`the registration of ${quote(keyText(this.#key))} ${what}`);
  }

  async #refresh(signal: AbortSignal, waited = 0): Promise<void> {
    const renewer = this.#renewer;
    // A lease is replaced only once it is gone. A delayed put could otherwise move the key to an abandoned one.
    if (renewer.id) {
      renewer.headers = { "mmapd-check-key": percentEncode(this.#key) };
      // A registration outlives its lease, so a suspension during the wait must not use up its timeouts.
      const left = Math.max((renewer.ttl * 2) / 3 - waited, renewer.ttl / 2);
      const headers = await renewer.renew(left, signal);
      if (this.#state !== "unwritten") this.#learn(headers.get("mmapd-key-state"));
    } else {
      await renewer.grant(signal);
    }
    if (this.#state === "unwritten") {
      const request = { ...this.#put, query: { ...this.#put.query, lease: renewer.id }, origin: renewer.origin };
      await this.session.transport.send(asWrite(request), { signal, isUrgent: true });
      this.#state = "attached";
    }
    this.#error = this.#state === "deleted" ? new MmapdError("the registered key was deleted") : undefined;
  }

  #learn(found: string | null): void {
    if (this.#state === "deleted" && found !== "attached") return;
    // With "missing", the history no longer has the cause.
    if (found === "expired" || (found === "missing" && this.#state === "replaced")) {
      this.#state = "unwritten";
    } else if (found === "deleted" || found === "missing") {
      this.#state = "deleted";
      this.#warn("is inactive, because its key was deleted");
    } else if (found === "attached" || found === "replaced") {
      // Writing the key back would make two instances overwrite each other without end.
      if (found === "replaced" && this.#state !== found) this.#warn("was overwritten by another client");
      this.#state = found;
    }
  }

  async #keep(signal: AbortSignal): Promise<void> {
    // A deleted key can return only on its lease.
    while (this.#state !== "deleted" || this.#renewer.id) {
      // The wait for that must not keep the process alive.
      const pause = this.#state === "deleted" ? sleepInBackground : sleep;
      try {
        if (this.#state === "unwritten") {
          await this.#refresh(signal);
        } else {
          await this.#renewer.sleepUntilDue(signal, pause);
          await this.#renewer.inTurn(signal, (waited) => this.#refresh(signal, waited));
        }
      } catch (error) {
        if (signal.aborted) return;
        if (!this.#error) this.#warn(`failed, and is retried: ${error}`);
        if (this.#state !== "deleted") this.#error = error as Error;
        if (isGone(error)) {
          this.#renewer.id = 0;
          if (this.#state !== "deleted") this.#state = "unwritten";
        } else {
          await pause(this.#renewer.ttl / 3, signal).catch(() => {});
        }
      }
    }
    void this.close();
  }
}
