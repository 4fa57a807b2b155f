// The clock, timers and cancellation. All times are in milliseconds.

let offset: number | undefined;
let suspended = 0;

/** A monotonic clock that also advances while this machine is suspended, as the cluster's does. */
export function now(): number {
  const time = performance.now();
  // Only the wall clock counts a suspension. If it is set forward instead, a loss is merely reported early.
  const current = Date.now() - time;
  offset ??= current;
  if (Math.abs(current - offset) > 100) {
    suspended += Math.max(current - offset, 0);
    offset = current;
  }
  return time + suspended;
}

export function backoff(failures: number): number {
  return Math.min(25 * 2 ** failures, 1000) * (0.5 + Math.random() / 2);
}

const handlers = new WeakMap<AbortSignal, Set<() => void>>();

/** Returns a function that removes the handler. A signal gets only one listener, because Node.js warns of many. */
export function onAbort(signal: AbortSignal | undefined, handler: () => void): () => void {
  if (signal?.aborted) handler();
  if (!signal || signal.aborted) return () => {};
  const all = handlers.get(signal) ?? new Set();
  handlers.set(signal, all);
  if (!all.size) signal.addEventListener("abort", runHandlers);
  all.add(handler);
  return () => {
    // A leftover listener on a lock's signal would pass for the program's callback.
    if (all.delete(handler) && !all.size) signal.removeEventListener("abort", runHandlers);
  };
}

function runHandlers(this: AbortSignal): void {
  for (const each of handlers.get(this) ?? []) each();
}

/** Aborts with any of its parents or after a timeout. Unlike `AbortSignal.any`, it leaves nothing behind once ended. */
export class Scope extends AbortController {
  /** Whether the scope was aborted by its own timeout. */
  isExpired = false;
  readonly #unlink: (() => void)[];
  #timer?: ReturnType<typeof setTimeout>;

  constructor(...parents: (AbortSignal | undefined)[]) {
    super();
    this.#unlink = parents.map((parent) => onAbort(parent, () => this.abort(parent?.reason)));
  }

  /** Replaces the timeout. */
  expireIn(time: number): void {
    clearTimeout(this.#timer);
    // A longer timer would fire at once.
    if (time < 2 ** 31) this.#timer = setTimeout(() => this.#expire(), time);
  }

  /** Lets the process exit before the timeout. */
  unref(): void {
    this.#timer?.unref?.();
  }

  #expire(): void {
    this.isExpired ||= !this.signal.aborted;
    this.abort(new Error("no response in time"));
  }

  end(): void {
    clearTimeout(this.#timer);
    for (const unlink of this.#unlink) unlink();
  }
}

export function abortable<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    const unlink = onAbort(signal, () => reject(signal.reason));
    promise.then(resolve, reject).finally(unlink);
  });
}

type Signals = (AbortSignal | undefined)[];

export function sleep(time: number, ...signals: Signals): Promise<void> {
  return wait(time, signals, true);
}

/** Like `sleep`, but does not keep the process alive. */
export function sleepInBackground(time: number, ...signals: Signals): Promise<void> {
  return wait(time, signals, false);
}

async function wait(time: number, signals: Signals, keepsAlive: boolean): Promise<void> {
  const scope = new Scope(...signals);
  scope.expireIn(Math.max(time, 0));
  if (!keepsAlive) scope.unref();
  await new Promise<void>((resolve) => onAbort(scope.signal, resolve));
  scope.end();
  for (const signal of signals) signal?.throwIfAborted();
}

/** Timers stop while the machine is suspended, so this sleeps in short steps. */
export async function sleepUntil(time: () => number, signal: AbortSignal, pause = sleep): Promise<void> {
  while (now() < time()) await pause(Math.min(time() - now(), 250), signal);
}
