// Tracks whether a program has learned that its lease or lock is lost.

import { ClosedError } from "./errors.js";
import { onAbort } from "./time.js";

/**
 * Node.js's `fetch` leaves its listener on the signal after the response, where it would hide a later loss.
 * Only its source tells it from a program's callback.
 */
const isFromFetch = (listener: unknown) => typeof listener === "function" && String(listener).includes("acRef.deref()");

/** @internal */
export class LossNotice {
  isSeen = false;
  readonly #life: AbortSignal;
  #signal?: AbortSignal;

  constructor(life: AbortSignal) {
    this.#life = life;
  }

  /** Returns whether the lease has ended, for a caller that passes this on to the program. */
  reveal(): boolean {
    const { aborted, reason } = this.#life;
    if (aborted && !(reason instanceof ClosedError)) this.isSeen = true;
    return aborted;
  }

  /** The program's own signal. A loss is seen if it reaches a listener, or if the program looks afterwards. */
  get signal(): AbortSignal {
    this.#signal ??= this.#follow();
    return this.#signal;
  }

  #follow(): AbortSignal {
    const controller = new AbortController();
    const { signal } = controller;
    const listeners = new Set<unknown>();
    const { addEventListener, removeEventListener, throwIfAborted } = signal;
    let isAborted = false;
    onAbort(this.#life, () => {
      if (listeners.size || signal.onabort) this.reveal();
      controller.abort(this.#life.reason);
      isAborted = true;
    });
    // The runtime may read `aborted` while it aborts, which tells the program nothing.
    const look = () => isAborted && this.reveal();
    Object.defineProperty(signal, "aborted", {
      configurable: true,
      get: () => look() || Reflect.get(AbortSignal.prototype, "aborted", signal),
    });
    signal.throwIfAborted = () => {
      look();
      throwIfAborted.call(signal);
    };
    signal.addEventListener = (...args: Parameters<typeof addEventListener>) => {
      if (!isFromFetch(args[1])) listeners.add(args[1]);
      addEventListener.apply(signal, args);
    };
    signal.removeEventListener = (...args: Parameters<typeof removeEventListener>) => {
      listeners.delete(args[1]);
      removeEventListener.apply(signal, args);
    };
    return signal;
  }
}
