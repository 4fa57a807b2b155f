// Bounds the number of concurrent requests, and so that of connections.

import { onAbort } from "./time.js";

/** A semaphore that admits waiters in arrival order. */
export class Queue {
  #free: number;
  readonly #waiters = new Set<() => void>();
  // A new iterator would step over all deleted waiters each time.
  readonly #next = this.#waiters.values();

  constructor(size: number) {
    this.#free = size;
  }

  get isFull(): boolean {
    return this.#free <= 0;
  }

  /** Returns false if the signal aborts first. Otherwise the caller must call `leave`. */
  async enter(signal: AbortSignal): Promise<boolean> {
    if (this.#free > 0) {
      this.#free--;
      return true;
    }
    return new Promise((resolve) => {
      const admit = () => {
        unlink();
        resolve(true);
      };
      this.#waiters.add(admit);
      const unlink = onAbort(signal, () => {
        this.#waiters.delete(admit);
        resolve(false);
      });
    });
  }

  leave(): void {
    const admit = this.#waiters.size ? this.#next.next().value : undefined;
    if (admit) {
      this.#waiters.delete(admit);
      admit();
    } else {
      this.#free++;
    }
  }
}
