// A copy of a prefix in memory, which a watch keeps current.

import { CompactedError, UnavailableError } from "./errors.js";
import { Fallback } from "./fallback.js";
import { list } from "./listing.js";
import { quote } from "./log.js";
import type { CallOptions, RequestOptions } from "./options.js";
import { Resource, type Session } from "./session.js";
import { type Contents, firstContents, type Source } from "./startup.js";
import { ChangeStream } from "./stream.js";
import { now, onAbort, Scope, sleep } from "./time.js";
import { type Change, type Entry, isSame, type Key, keyText, type Snapshot, type WatchEvent } from "./values.js";

const PAUSE = 500;

export interface CacheOptions extends CallOptions {
  /**
   * Called after the cache has applied a revision, but not for its first contents. It is not awaited.
   * If the cache had to list again, one event has all differences, with the reason "request".
   */
  onChange?: (event: WatchEvent) => unknown;
  /** Starts from the most current node if no quorum responds within 3 s. */
  staleStart?: boolean;
  /** Implies `staleStart`, and also keeps the keys in this file, for a start without any node. */
  fallback?: string;
}

/** Processes each revision before `waitFor` reports it. The previous contents were current at `currentAt`. */
type Consumer = (isChanged: boolean, currentAt: number) => Promise<void>;

/**
 * A read-only map from keys, with their prefix, to entries. Reads never wait for the network.
 * It shows one revision until your code awaits. Use `snapshot` to keep one for longer.
 * During an outage the cache keeps its contents, and `age` grows.
 */
export class Cache extends Resource implements Iterable<[string, Entry]> {
  readonly #prefix: Key;
  readonly #onChange: CacheOptions["onChange"];
  readonly #consumer?: Consumer;
  readonly #staleStart: boolean;
  readonly #fallback?: Fallback;
  readonly #waiters = new Set<() => void>();
  #entries = new Map<string, Entry>();
  #snapshot?: Snapshot;
  #revision = 0;
  #origin?: string;
  #source: Source = "quorum";
  #isConsuming = false;
  #currentAt = Number.NEGATIVE_INFINITY;
  #stream?: ChangeStream;
  #error?: Error;
  #task?: Promise<void>;

  /** @internal */
  constructor(session: Session, prefix: Key, { onChange, staleStart, fallback }: CacheOptions, consumer?: Consumer) {
    super(session);
    this.#onChange = onChange;
    this.#prefix = prefix;
    this.#consumer = consumer;
    this.#staleStart = Boolean(staleStart || fallback);
    this.#fallback = fallback ? new Fallback(session, prefix, fallback) : undefined;
  }

  get revision(): number {
    return this.#revision;
  }

  /** An upper bound on staleness: the cache has every write that was acknowledged more milliseconds ago. */
  get age(): number {
    return now() - this.#confirmedAt();
  }

  /** Where the contents came from. `age` is infinite until this is "quorum". */
  get source(): Source {
    return this.#source;
  }

  /** @internal */
  get origin(): string | undefined {
    return this.#origin;
  }

  /** Why the cache cannot follow the cluster, if its last attempt failed. */
  get error(): Error | undefined {
    return this.#error ?? this.#stream?.error;
  }

  get size(): number {
    return this.#entries.size;
  }

  get(key: Key): Entry | undefined {
    return this.#entries.get(keyText(key));
  }

  has(key: Key): boolean {
    return this.#entries.has(keyText(key));
  }

  snapshot(): Snapshot {
    this.#snapshot ??= Object.assign(new Map(this.#entries), { revision: this.#revision });
    return this.#snapshot;
  }

  keys(): IterableIterator<string> {
    return this.snapshot().keys();
  }

  values(): IterableIterator<Entry> {
    return this.snapshot().values();
  }

  [Symbol.iterator](): IterableIterator<[string, Entry]> {
    return this.snapshot().entries();
  }

  /** Waits until the cache has a revision, such as that of a write to its prefix. */
  async waitFor(revision: number, options: RequestOptions = {}): Promise<void> {
    this.session.check("waitFor", "read", options, "timeout");
    if (this.#hasReached(revision)) return;
    const { signal, until } = this.session.call("waitFor", "read", options);
    const scope = new Scope(signal, this.life.signal);
    if (until !== undefined) scope.expireIn(Math.max(until - now(), 0));
    let check = () => {};
    try {
      await new Promise<void>((resolve, reject) => {
        check = () => this.#hasReached(revision) && resolve();
        this.#waiters.add(check);
        onAbort(scope.signal, () => reject(scope.signal.reason));
      });
    } catch (error) {
      throw scope.isExpired ? new UnavailableError(`the cache did not reach revision ${revision} in time`) : error;
    } finally {
      this.#waiters.delete(check);
      scope.end();
    }
  }

  /** @internal */
  protected async start(signal: AbortSignal): Promise<void> {
    const saved = await this.#fallback?.read();
    if (this.#staleStart) await this.load(saved?.listing.size ? saved : undefined, signal);
    else await this.#list(signal);
    await this.#fallback?.flush();
    this.startFollowing();
  }

  /** @internal */
  async load(saved: Contents | undefined, signal: AbortSignal): Promise<void> {
    const asked = now();
    const contents = await firstContents(this.session, this.#prefix, saved, signal);
    await this.#replace(contents, asked);
    this.#error = contents.error;
  }

  /** @internal */
  contents(): Contents {
    return { listing: this.snapshot(), origin: this.#origin, source: this.#source };
  }

  /** @internal */
  startFollowing(): void {
    this.#task = this.#follow(this.life.signal);
  }

  /** @internal */
  protected async stop(): Promise<void> {
    await this.#task;
    await this.#fallback?.flush();
  }

  #confirmedAt(): number {
    return Math.max(this.#currentAt, this.#stream?.currentAt ?? Number.NEGATIVE_INFINITY);
  }

  /** After a change of the cluster, the old contents do not count, however high their revision is. */
  #hasReached(revision: number): boolean {
    const { current = this.#origin } = this.session.transport.clusters;
    return !this.#isConsuming && this.#revision >= revision && (!this.#origin || this.#origin === current);
  }

  async #list(signal: AbortSignal): Promise<void> {
    const asked = now();
    const listed = await list(this.session, this.#prefix, {}, { signal });
    await this.#replace({ ...listed, source: "quorum" }, asked);
  }

  async #replace({ listing, origin, source }: Contents, asked: number): Promise<void> {
    const before = this.#confirmedAt();
    const changes: Change[] = [];
    if (this.#task && (this.#onChange || this.#consumer || this.#fallback)) {
      for (const key of new Set([...this.#entries.keys(), ...listing.keys()])) {
        const entry = listing.get(key);
        const previous = this.#entries.get(key);
        if (!isSame(entry, previous)) changes.push({ key, entry, previous, reason: "request" });
      }
    }
    this.#entries = new Map(listing);
    this.#source = source;
    if (source === "quorum") this.#currentAt = asked;
    this.#stream = undefined;
    await this.#publish({ revision: listing.revision, changes }, origin, before);
  }

  #apply(changes: Change[]): void {
    for (const change of changes) {
      change.previous = this.#entries.get(change.key);
      if (change.entry) this.#entries.set(change.key, change.entry);
      else this.#entries.delete(change.key);
    }
  }

  async #publish(event: WatchEvent, origin: string | undefined, before = this.#confirmedAt()): Promise<void> {
    if (!this.#task || event.changes.length || origin !== this.#origin) this.#fallback?.save(() => this.contents());
    this.#revision = event.revision;
    this.#origin = origin;
    this.#snapshot = undefined;
    this.#error = undefined;
    if (this.#task && this.#consumer) {
      this.#isConsuming = true;
      await this.#consumer(event.changes.length > 0, before);
      this.#isConsuming = false;
    }
    for (const check of this.#waiters) check();
    if (event.changes.length) void this.session.transport.log.callback("onChange", () => this.#onChange?.(event));
  }

  async #follow(signal: AbortSignal): Promise<void> {
    // A watch would not confirm stale contents, because a node without a quorum accepts it.
    let mustList = this.#source !== "quorum";
    while (!signal.aborted) {
      try {
        if (mustList) await this.#list(signal);
        mustList = false;
        this.#currentAt = this.#confirmedAt();
        this.#stream = new ChangeStream(
          this.session,
          { kind: "prefix", key: this.#prefix },
          this.#revision,
          this.#origin,
        );
        for await (const event of this.#stream.events(signal)) {
          this.#apply(event.changes);
          await this.#publish(event, this.#stream.origin);
        }
      } catch (error) {
        if (!signal.aborted && this.#error?.name !== (error as Error).name) {
          this.session.transport.log.warn(
            `the cache of ${quote(keyText(this.#prefix))} is stale, and retries: ${error}`,
          );
        }
        mustList ||= error instanceof CompactedError;
        this.#error = error as Error;
        await sleep(PAUSE, signal).catch(() => {});
      }
    }
  }
}
