// How a client spares slow and crowded nodes, without I/O.

import { now } from "./time.js";

const MAX_FACTOR = 8;
const PAUSE = 250;

/** The consecutive timeouts at each endpoint. */
export class Timeouts {
  readonly #byUrl = new Map<string, { factor: number; counted: number }>();

  /** Requests that time out together count once. */
  record(url: string, started: number): void {
    if (started < (this.#byUrl.get(url)?.counted ?? started)) return;
    this.#byUrl.set(url, { factor: Math.min(this.factor(url) * 2, MAX_FACTOR), counted: now() });
  }

  reset(): void {
    this.#byUrl.clear();
  }

  /** Multiplies the internal timeouts. */
  factor(url: string): number {
    return this.#byUrl.get(url)?.factor ?? 1;
  }

  /** The additional pause before a retry. */
  pause(url: string): number {
    return this.#byUrl.has(url) ? Math.random() * PAUSE * this.factor(url) : 0;
  }
}

/** A new client skips crowded nodes, at most once around the list. Then it stays, or stale reads could go back. */
export class Placement {
  readonly skipped: number[] = [];
  readonly #endpoints: number;
  #isSettled: boolean;

  constructor(endpoints: number) {
    this.#endpoints = endpoints;
    this.#isSettled = endpoints === 1;
  }

  /** Decides on a response from the current node. */
  skips(node: number, isCrowded: boolean): boolean {
    this.#isSettled ||= !isCrowded || node >= (this.skipped[0] ?? node) + this.#endpoints;
    if (!this.#isSettled) this.skipped.push(node);
    return !this.#isSettled;
  }
}
