// Async iterators over changes and over leaders.

import { CompactedError } from "./errors.js";
import type { CallOptions } from "./options.js";
import type { Schema } from "./schema.js";
import { Resource, type Session } from "./session.js";
import { ChangeStream, type Selector } from "./stream.js";
import { onAbort } from "./time.js";
import { Op, type PreviousOptions, resultOf } from "./txn.js";
import { type Entry, isSame, type Key, toJson, type WatchEvent } from "./values.js";

export interface WatchOptions extends CallOptions, PreviousOptions {
  /** Starts after this revision, which was read earlier. By default the watch starts now. */
  after?: number;
}

/** It ends when it is closed or a loop over it is left. It throws when the signal of its call aborts. */
export abstract class Feed<T> extends Resource implements AsyncIterableIterator<T> {
  /** @internal */
  protected items?: AsyncGenerator<T, void>;
  #signal?: AbortSignal;
  #unlink?: () => void;

  /** @internal */
  override async open(signal?: AbortSignal): Promise<this> {
    await super.open(signal);
    this.#signal = signal;
    this.#unlink = onAbort(signal, () => this.close());
    return this;
  }

  /** @internal */
  protected async stop(): Promise<void> {
    this.#unlink?.();
    await this.items?.return();
  }

  async next(): Promise<IteratorResult<T, undefined>> {
    try {
      const result = await this.items?.next();
      if (result && !result.done) return result;
    } catch (error) {
      if (!this.life.signal.aborted) {
        await this.close();
        throw error;
      }
    }
    this.#signal?.throwIfAborted();
    return { done: true, value: undefined };
  }

  async return(): Promise<IteratorResult<T, undefined>> {
    await this.close();
    return { done: true, value: undefined };
  }

  [Symbol.asyncIterator](): this {
    return this;
  }
}

/** Yields events, and waits through outages. It throws `CompactedError` if it falls behind the history. */
export class Watch extends Feed<WatchEvent> {
  readonly #events: AsyncGenerator<WatchEvent, void>;
  #revision = 0;

  /** @internal */
  constructor(session: Session, selector: Selector, after?: number) {
    super(session);
    const { clusters, deadline } = session.transport;
    const origin = after === undefined ? undefined : clusters.current;
    this.#events = new ChangeStream(session, selector, after, origin).events(this.life.signal, deadline);
  }

  /** All changes up to this revision were returned. Pass it as `after` to resume. */
  get revision(): number {
    return this.#revision;
  }

  /** @internal */
  protected async start(signal: AbortSignal): Promise<void> {
    const unlink = onAbort(signal, () => this.life.abort(signal.reason));
    // The first message has no changes. It reports where the watch begins.
    const first = await this.#events.next().finally(unlink);
    this.#revision = first.value?.revision ?? 0;
    this.items = this.#changes();
  }

  /** @internal */
  protected override async stop(): Promise<void> {
    await super.stop();
    await this.#events.return();
  }

  async *#changes(): AsyncGenerator<WatchEvent, void> {
    for await (const event of this.#events) {
      this.#revision = event.revision;
      if (event.changes.length) yield event;
    }
  }
}

/** Yields the leaders of an election, starting with the current one. Undefined means that there is none. */
export class Observer extends Feed<Entry | undefined> {
  readonly #name: Key;

  /** @internal */
  constructor(session: Session, name: Key) {
    super(session);
    this.#name = name;
  }

  /** @internal */
  protected async start(signal: AbortSignal): Promise<void> {
    this.items = this.#leaders(await this.#read(signal));
  }

  async #read(signal: AbortSignal): Promise<Term> {
    const { prefix, transport } = this.session;
    const step = prefix.step(Op.get(this.#name));
    // biome-ignore lint/suspicious/noThenProperty: the API's name for the field
    const request = { method: "POST", path: "/v1/txn", body: toJson({ then: [step] }) };
    const { body, cluster } = await transport.send<Schema["TxnAnswer"]>(request, { signal });
    const [leader] = body.results.flatMap((result) => resultOf(step, result, prefix).entries);
    return { revision: body.revision, leader, origin: cluster };
  }

  async *#leaders({ revision, leader, origin }: Term): AsyncGenerator<Entry | undefined, void> {
    const { signal } = this.life;
    yield leader;
    for (;;) {
      try {
        const stream = new ChangeStream(this.session, { kind: "key", key: this.#name }, revision, origin);
        for await (const { changes } of stream.events(signal)) {
          if (!changes[0]) continue;
          leader = changes[0].entry;
          yield leader;
        }
      } catch (error) {
        if (!(error instanceof CompactedError)) throw error;
        const known = leader;
        ({ revision, leader, origin } = await this.#read(signal));
        if (!isSame(leader, known)) yield leader;
      }
    }
  }
}

interface Term {
  revision: number;
  leader: Entry | undefined;
  origin: string | undefined;
}
