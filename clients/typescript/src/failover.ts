// Decides whether and where a request or stream is retried, without I/O.

import { ConfigError, type MmapdError, UnavailableError } from "./errors.js";
import { OtherClusterError } from "./protocol.js";

/** The failures of one request, or of a stream since its last message. */
export class Failover {
  readonly #urls: string[];
  readonly #misconfigured = new Set<string>();
  /** After a rejection by another cluster, every endpoint is tried once: one wiped node must not end a lock. */
  #search?: { untried: Set<string>; result: MmapdError };

  constructor(urls: string[]) {
    this.#urls = urls;
  }

  /** Whether the next attempt is due at once, and even after the deadline. */
  get isSearching(): boolean {
    return this.#search !== undefined;
  }

  /** The node for the next attempt. */
  choose(current: number): number {
    let node = current;
    while (this.#search && !this.#search.untried.has(this.#urls[node % this.#urls.length] as string)) node++;
    return node;
  }

  /** Returns the error to report, and whether another attempt is pointless. */
  judge(failure: MmapdError, url: string, origin: string | undefined): { error: MmapdError; isFinal: boolean } {
    if (failure instanceof OtherClusterError) this.#search ??= { untried: new Set(this.#urls), result: failure };
    else if (failure instanceof ConfigError) this.#misconfigured.add(url);
    else if (!(failure instanceof UnavailableError)) return { error: failure, isFinal: true };

    const search = this.#search;
    if (!search) return { error: failure, isFinal: this.#urls.every((each) => this.#misconfigured.has(each)) };
    if (failure.cluster === origin && failure.code !== "superseded-cluster") search.result = failure;
    search.untried.delete(url);
    if (!search.untried.size) this.#search = undefined;
    return { error: search.result, isFinal: !this.#search && search.result instanceof OtherClusterError };
  }
}
