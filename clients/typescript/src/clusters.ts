// Tells clusters apart. A revision, lease or fence is valid only in its origin, the cluster that issued it, and in
// the clusters that were restored from that one.

import type { Log } from "./log.js";
import { clusterIds, type ResponseHeaders } from "./protocol.js";

const MAX_SUPERSEDED = 16;

export class Clusters {
  /** The cluster that responded last. */
  current?: string;
  /** The client's open leases, by their IDs. */
  readonly leases = new Map<number, { readonly origin?: string }>();
  #superseded: string[] = [];
  readonly #log: Log;

  constructor(log: Log) {
    this.#log = log;
  }

  /** The origin of a revision or lease ID that the user has passed. */
  originOf(lease?: unknown): string | undefined {
    return this.leases.get(Number(lease))?.origin ?? this.current;
  }

  /** Whether the client has seen a cluster that was restored from this one. */
  isSuperseded(cluster: string | undefined): boolean {
    return cluster !== undefined && this.#superseded.includes(cluster);
  }

  requestHeaders(origin: string | undefined): Record<string, string> {
    return {
      ...(origin && { "mmapd-if-cluster": origin }),
      ...(this.#superseded.length > 0 && { "mmapd-unless-cluster": this.#superseded.join() }),
    };
  }

  notePredecessors(headers: ResponseHeaders): void {
    const predecessors = clusterIds(headers, "mmapd-restored-from");
    this.#superseded = [...new Set([...predecessors, ...this.#superseded])].slice(0, MAX_SUPERSEDED);
  }

  adopt(cluster: string | undefined): void {
    if (!cluster || cluster === this.current || this.isSuperseded(cluster)) return;
    if (this.current) this.#log.warn(`the cluster has changed from ${this.current} to ${cluster}`);
    this.current = cluster;
  }
}
