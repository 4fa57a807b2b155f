// Reads and writes of keys.

import { type Count, countOf, INCREMENT_OPTIONS, type IncrementOptions, incrementBody } from "./counters.js";
import { BoundFailedError, LockLostError, MmapdError, NotFoundError, PreconditionFailedError } from "./errors.js";
import { readKey } from "./gets.js";
import { parseExact, stringifyExact } from "./json.js";
import {
  checkedLimit,
  type Listing,
  list,
  pages,
  type RangeOptions,
  type ReadOptions,
  type ScanOptions,
} from "./listing.js";
import type { RequestOptions } from "./options.js";
import { asWrite, named, OtherClusterError, putRequest, type Request, recast } from "./protocol.js";
import type { Schema } from "./schema.js";
import type { Session } from "./session.js";
import { backoff, now, sleep } from "./time.js";
import type { Call, Reply } from "./transport.js";
import { Compare, mistakesOf, Op, resultOf, type Txn, type TxnResult, type ValueOptions } from "./txn.js";
import { duration, Entry, JSON_TYPE, type Key, keyText, toJson, type Value, type Version } from "./values.js";

export interface WriteOptions extends RequestOptions {
  /** Replaces the random key, so that a later call or another process can retry the write. */
  idempotencyKey?: string;
}

export interface ConditionalOptions extends WriteOptions {
  /**
   * Fails with `PreconditionFailedError` unless this is the key's revision. 0 means that the key must not exist.
   * An explicit `undefined` throws `TypeError`.
   */
  ifRevision?: number;
}

export interface HistoryOptions extends RequestOptions {
  /** The most changes in total. */
  limit?: number;
  /** Returns only changes before this revision. */
  before?: number;
}

const READ_OPTIONS = "revision consistency";
const RANGE_OPTIONS = `start end ${READ_OPTIONS}`;
const SCAN_OPTIONS = `limit reverse keysOnly ${RANGE_OPTIONS}`;
const DELETE_OPTIONS = "ifRevision idempotencyKey";
const PUT_OPTIONS = `ttl lease keepLifetime contentType ${DELETE_OPTIONS}`;
const HISTORY_PAGE = 100;

/** The operations that a client and a held lock share. A lock's writes are fenced. */
export class Keys {
  /** @internal */
  protected readonly session: Session;

  /** @internal */
  constructor(session: Session) {
    this.session = session;
  }

  /** Reads a key. Returns undefined if it does not exist. */
  async get(key: Key, options: ReadOptions = {}): Promise<Entry | undefined> {
    const call = this.session.call("get", "read", options, READ_OPTIONS);
    if (options.revision !== undefined || options.consistency !== undefined)
      return (await this.#read(key, options, call)).entry;
    const { prefix, transport } = this.session;
    const found = await transport.gets.get(prefix.full(key), call);
    return found && prefix.entryWithTtl(found);
  }

  /** Writes a key, and returns the new revision. */
  async put(key: Key, value: Value, options: ValueOptions & ConditionalOptions = {}): Promise<number> {
    const call = this.session.call("put", "write", options, PUT_OPTIONS);
    const request = putRequest(this.session.prefix.full(key), value, options);
    return (await this.write<Schema["Written"]>(request, options, call)).body.revision;
  }

  /** Like `put`, but returns the previous entry. */
  async swap(key: Key, value: Value, options: ValueOptions & ConditionalOptions = {}): Promise<Entry | undefined> {
    const call = this.session.call("swap", "write", options, PUT_OPTIONS);
    return this.#replace(key, putRequest(this.session.prefix.full(key), value, options), options, call);
  }

  /**
   * Gives a key a new TTL in milliseconds from now on, and reads it. Returns undefined if it does not exist.
   * The key keeps its revision, and leaves its lease if it has one.
   */
  async touch(key: Key, ttl: number, options: RequestOptions = {}): Promise<Entry | undefined> {
    const call = this.session.call("touch", "write", options);
    if (typeof ttl !== "number") throw new TypeError(`\`ttl\` must be a number of milliseconds, not ${typeof ttl}`);
    const route = named("PATCH", "keys", this.session.prefix.full(key), { prev: "true" });
    const headers = { "content-type": "application/merge-patch+json" };
    try {
      const request = { ...route, headers, body: toJson({ ttl: duration(ttl) }) };
      const { prev } = (await this.write<Schema["Touched"]>(request, {}, call)).body;
      return prev ? this.session.prefix.entryWithTtl(prev) : undefined;
    } catch (error) {
      if (error instanceof NotFoundError && !call.signal?.aborted) return undefined;
      throw error;
    }
  }

  /** Deletes a key, and returns whether it existed. */
  async delete(key: Key, options: ConditionalOptions = {}): Promise<boolean> {
    const call = this.session.call("delete", "write", options, DELETE_OPTIONS);
    const request = named("DELETE", "keys", this.session.prefix.full(key));
    return (await this.write<Schema["Deleted"]>(request, options, call)).body.deleted > 0;
  }

  /** Like `delete`, but returns the previous entry. */
  async pop(key: Key, options: ConditionalOptions = {}): Promise<Entry | undefined> {
    const call = this.session.call("pop", "write", options, DELETE_OPTIONS);
    return this.#replace(key, named("DELETE", "keys", this.session.prefix.full(key)), options, call);
  }

  /** Atomically deletes all keys with a prefix, which must not be empty. Returns their number. */
  async deletePrefix(prefix: Key, options: WriteOptions = {}): Promise<number> {
    const call = this.session.call("deletePrefix", "write", options, "idempotencyKey");
    const request = { method: "DELETE", path: "/v1/keys", query: { prefix: this.session.prefix.forDeletion(prefix) } };
    return (await this.write<Schema["Deleted"]>(request, options, call)).body.deleted;
  }

  /** Atomically adds `by` to a 64-bit counter, and returns the sum. A missing key counts as 0. */
  async increment(key: Key, by = 1, options: IncrementOptions & WriteOptions = {}): Promise<Count> {
    const call = this.session.call("increment", "write", options, `${INCREMENT_OPTIONS} idempotencyKey`);
    const body = toJson(incrementBody(by, options));
    const request = { ...named("POST", "increment", this.session.prefix.full(key)), body };
    return countOf((await this.write<Schema["Incremented"]>(request, options, call)).body);
  }

  /**
   * Replaces a JSON value with `change(value)` by compare-and-swap, and returns the new value.
   * `change` gets undefined for a missing key, and runs again after each conflict. The key keeps its TTL or lease.
   * An integer that a number would round arrives as a bigint, and is stored exactly.
   * After an error with `mayHaveApplied`, another call may apply the change a second time.
   */
  async update<T>(
    key: Key,
    change: (value: T | undefined) => T | Promise<T>,
    options: RequestOptions = {},
  ): Promise<T> {
    const call = this.session.call("update", "write", options);
    const { deadline, log } = this.session.transport;
    const warn = () => log.mistakes("update stores a number beyond 2^53, where arithmetic rounds; use a bigint");
    let end = call.until;
    for (let conflicts = 0; ; conflicts++) {
      const { entry, cluster } = await this.#read(key, {}, call);
      end ??= now() + deadline;
      const bigints = new Set();
      const value = await change(entry && parseExact<T>(entry.text(), bigints));
      if (value === undefined) throw new TypeError("JSON cannot represent undefined; return the new value to `update`");
      const text = stringifyExact(value, bigints, warn);
      const when = [Compare.revision(key, "==", entry?.revision ?? 0)];
      const run = [Op.put(key, text, { contentType: JSON_TYPE, keepLifetime: entry !== undefined })];
      try {
        if ((await this.#transact({ when, run, otherwise: [] }, {}, call, cluster)).succeeded) return value;
      } catch (error) {
        const mustReadAgain = error instanceof MmapdError && error.code === "other-cluster" && !error.mayHaveApplied;
        if (!mustReadAgain || error instanceof LockLostError) throw error;
      }
      if (now() >= end)
        throw new PreconditionFailedError(`other clients kept changing "${keyText(key)}" until the deadline`);
      await sleep(backoff(conflicts) / 8, call.signal);
    }
  }

  /** Atomically runs the steps of `run` if all comparisons of `when` hold, and those of `otherwise` if not. */
  async txn(txn: Txn, options: WriteOptions = {}): Promise<TxnResult> {
    const call = this.session.call("txn", "write", options, "idempotencyKey");
    const { clusters, log } = this.session.transport;
    const { when = [], run = [], otherwise = [], ...rest } = txn;
    // Ignoring a misnamed condition would make the writes unconditional.
    const [unknown] = Object.keys(rest);
    if (unknown) throw new TypeError(`a transaction has \`when\`, \`run\` and \`otherwise\`, but no \`${unknown}\``);
    if ("when" in txn && txn.when === undefined)
      throw new TypeError("`when` is undefined, so the transaction would be unconditional; pass [] or omit it");
    log.mistakes(...mistakesOf(when));
    const leases = [...run, ...otherwise].map((step) => "put" in step && step.put.lease);
    const lease = leases.find((id) => typeof id === "number");
    const hasOrigin = lease || when.some((it) => it?.mod_revision || it?.create_revision || it?.lease);
    // The caller may reuse its arrays before the response arrives.
    const copy = { when, run: [...run], otherwise: [...otherwise] };
    return this.#transact(copy, options, call, hasOrigin ? clusters.originOf(lease) : undefined);
  }

  /** Iterates over a prefix in byte order and at one revision, with one page in memory. `timeout` limits each page. */
  async *scan(prefix: Key = "", options: ScanOptions = {}): AsyncGenerator<Entry, void> {
    const call = () => this.session.call("scan", "read", options, SCAN_OPTIONS);
    const all = pages(this.session, prefix, options, (request) => this.session.transport.send(request, call()));
    for await (const page of all) yield* page.entries;
  }

  /** Reads the keys with a prefix, in byte order and at one revision. */
  async list(prefix: Key = "", options: ScanOptions = {}): Promise<Listing> {
    return (await list(this.session, prefix, options, this.session.call("list", "read", options, SCAN_OPTIONS)))
      .listing;
  }

  /** Counts the keys with a prefix, without reading them. */
  async count(prefix: Key = "", options: RangeOptions = {}): Promise<number> {
    const call = this.session.call("count", "read", options, RANGE_OPTIONS);
    const { revision, consistency, start, end } = options;
    const range = this.session.prefix.range(prefix, start, end);
    if (!range) return 0;
    const query = { ...range, revision, consistency, count_only: "true" };
    const request = { method: "GET", path: "/v1/keys", query, origin: this.#originOf(revision) };
    return (await this.session.transport.send<Schema["Page"]>(request, call)).body.count;
  }

  /** Iterates over the retained changes of a key, newest first. `timeout` limits each page. */
  async *history(key: Key, options: HistoryOptions = {}): AsyncGenerator<Version, void> {
    let left = checkedLimit(options.limit);
    let { before } = options;
    let origin = this.#originOf(before);
    do {
      const call = this.session.call("history", "read", options, "limit before");
      const query = { before, limit: Math.min(left, HISTORY_PAGE) };
      const request = { ...named("GET", "history", this.session.prefix.full(key), query), origin };
      const { body, cluster }: Reply<Schema["Past"]> = await this.session.transport.send(request, call);
      for (const { type, revision, reason, by, at, ...stored } of body.items) {
        const entry = type === "put" ? new Entry(keyText(key), { ...stored, mod_revision: revision }) : undefined;
        yield { revision, entry, reason, by: by ?? undefined, changedAt: at ? new Date(at) : undefined };
      }
      origin ??= cluster;
      left -= body.items.length;
      before = body.next_before ?? undefined;
    } while (before && left > 0);
  }

  /** @internal */
  protected async write<T>(request: Request, options: ConditionalOptions, call: Call): Promise<Reply<T>> {
    const { transport } = this.session;
    const { ifRevision, idempotencyKey } = options;
    const headers = { ...request.headers };
    if (ifRevision === 0) headers["if-none-match"] = "*";
    else if (ifRevision !== undefined) headers["if-match"] = `"${ifRevision}"`;
    const lease = request.query?.lease;
    const origin = request.origin ?? (ifRevision || lease ? transport.clusters.originOf(lease) : undefined);
    try {
      return await transport.send(asWrite({ ...request, headers, origin }, idempotencyKey), call);
    } catch (error) {
      if (error instanceof BoundFailedError) error.key = this.session.prefix.relative(error.key);
      throw error instanceof OtherClusterError ? recast(error, PreconditionFailedError) : error;
    }
  }

  #originOf(revision: number | undefined): string | undefined {
    return revision === undefined ? undefined : this.session.transport.clusters.current;
  }

  async #read(key: Key, { revision, consistency }: ReadOptions, call: Call, origin = this.#originOf(revision)) {
    const { prefix, transport } = this.session;
    const request = { ...named("GET", "keys", prefix.full(key), { revision, consistency }), origin };
    const { found, cluster } = await readKey(transport, request, call);
    return { entry: found && prefix.entryWithTtl(found), cluster };
  }

  async #replace(key: Key, plain: Request, options: ConditionalOptions, call: Call): Promise<Entry | undefined> {
    const request = asWrite({ ...plain, query: { ...plain.query, prev: "true" } }, options.idempotencyKey);
    const idempotencyKey = request.headers?.["idempotency-key"];
    const { body, cluster } = await this.write<Schema["Written" | "Deleted"]>(
      request,
      { ...options, idempotencyKey },
      call,
    );
    if (body.prev) return this.session.prefix.entry(body.prev);
    if ("created" in body ? body.created : !body.deleted) return undefined;
    try {
      // The response to a retry omits a large value, but the history has it.
      return (await this.#read(key, { revision: body.revision - 1 }, call, cluster)).entry;
    } catch (error) {
      throw error instanceof MmapdError ? Object.assign(error, { mayHaveApplied: true, idempotencyKey }) : error;
    }
  }

  async #transact(txn: Required<Txn>, options: WriteOptions, call: Call, origin?: string): Promise<TxnResult> {
    const { prefix, transport } = this.session;
    const scoped: Schema["TxnRequest"] = {
      if: txn.when.map((compare) => prefix.compare(compare)),
      // biome-ignore lint/suspicious/noThenProperty: the API's name for the field
      then: txn.run.map((step) => prefix.step(step)),
      else: txn.otherwise.map((step) => prefix.step(step)),
    };
    const request = { method: "POST", path: "/v1/txn", body: toJson(scoped), origin };
    const isRead = [...txn.run, ...txn.otherwise].every((step) => "get" in step);
    const { body } = await (isRead
      ? transport.send<Schema["TxnAnswer"]>(request, call)
      : this.write<Schema["TxnAnswer"]>(request, options, call));
    const { succeeded, revision, results } = body;
    const steps = succeeded ? txn.run : txn.otherwise;
    return { succeeded, revision, results: results.map((result, at) => resultOf(steps[at] as Op, result, prefix)) };
  }
}
