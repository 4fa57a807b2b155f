import { Cache, type CacheOptions } from "./cache.js";
import { Config, type ConfigOptions } from "./config.js";
import type { ConfigDocument } from "./document.js";
import { Keys } from "./keys.js";
import { Lease, type LeaseOptions, type LossOptions } from "./leases.js";
import { acquire, type Lock, type LockOptions } from "./locks.js";
import { type CallOptions, type ClientOptions, checkedClientOptions } from "./options.js";
import { Registration } from "./registration.js";
import { Session } from "./session.js";
import { Transport } from "./transport.js";
import type { Key, Value } from "./values.js";
import { Observer, Watch, type WatchOptions } from "./watch.js";

const LOCK_OPTIONS = "ttl timeout owner strict onLost etcd";

/** A client of one cluster. It connects with its first request. */
export class Client extends Keys implements AsyncDisposable {
  /** Unlike `connect`, this reads neither variables nor a context. */
  constructor(options: ClientOptions);
  /** @internal */
  constructor(session: Session);
  constructor(source: ClientOptions | Session) {
    super(source instanceof Session ? source : new Session(new Transport(checkedClientOptions(source))));
  }

  /**
   * Returns a client whose keys and lock names are relative to a prefix, in arguments and in results.
   * It shares this client's connections. Closing it closes only what it has opened.
   */
  scoped(prefix: Key): Client {
    return new Client(this.session.scoped(prefix));
  }

  /** Watches a prefix. `signal` also ends the iteration. */
  async watch(prefix: Key = "", options: WatchOptions = {}): Promise<Watch> {
    this.session.check("watch", "read", options, "after previous");
    const { after, previous, signal } = options;
    return new Watch(this.session, { kind: "prefix", key: prefix, previous }, after).open(signal);
  }

  /** Like `watch`, for a single key. */
  async watchKey(key: Key, options: WatchOptions = {}): Promise<Watch> {
    this.session.check("watchKey", "read", options, "after previous");
    const { after, previous, signal } = options;
    return new Watch(this.session, { kind: "key", key, previous }, after).open(signal);
  }

  /** Reads a prefix into memory, and follows its changes in the background. */
  async cache(prefix: Key, options: CacheOptions = {}): Promise<Cache> {
    this.session.check("cache", "read", options, "onChange staleStart fallback");
    return new Cache(this.session, prefix, options).open(options.signal);
  }

  /**
   * Reads a folder of keys as one nested value, and follows its changes. It can start without a quorum.
   * Throws `InvalidConfigError` if the keys are invalid or missing, unless `fallback` has good ones.
   */
  async config<T = ConfigDocument>(prefix: Key, options: ConfigOptions<T> = {}): Promise<Config<T>> {
    const config = new Config(this.session, prefix, options);
    this.session.check("config", "read", options, "schema fallback allowEmpty onChange onError");
    return config.open(options.signal);
  }

  /** Creates a lease, and renews it in the background. Attach keys with `put(key, value, { lease: lease.id })`. */
  async lease(options: LeaseOptions & LossOptions<Lease> = {}): Promise<Lease> {
    this.session.check("lease", "write", options, "ttl onLost");
    const { log } = this.session.transport;
    const lease = await new Lease(this.session, options.ttl).open(options.signal);
    lease.onLoss = (reason) => {
      log.warn(`lease ${lease.id} was lost: ${reason}`);
      void log.callback("onLost", () => options.onLost?.(lease));
    };
    return lease;
  }

  /** Keeps a key in the cluster until the registration is closed, or until `ttl` after this process dies. */
  async register(key: Key, value: Value, options: LeaseOptions = {}): Promise<Registration> {
    this.session.check("register", "write", options, "ttl");
    return new Registration(this.session, key, value, options.ttl).open(options.signal);
  }

  /** Acquires a lock, and renews it in the background. Locks are fair and not reentrant. */
  async lock(name: Key, options: LockOptions = {}): Promise<Lock> {
    this.session.check("lock", "write", options, `any ${LOCK_OPTIONS}`);
    return acquire(this.session, name, options);
  }

  /** Holds a lock while `work` runs. Throws `LockLostError` if the lock was lost unnoticed; see `strict`. */
  async withLock<T>(name: Key, work: (held: Lock) => T | Promise<T>, options: LockOptions = {}): Promise<T> {
    const held = await this.lock(name, options);
    try {
      const result = await work(held);
      await held.endBlock();
      return result;
    } finally {
      await held.close();
    }
  }

  /** Waits to become the leader, who holds the lock `name` and keeps `value` in the key `name`. */
  async elect(name: Key, value: Value, options: Omit<LockOptions, "any"> = {}): Promise<Lock> {
    if (value === undefined) throw new TypeError("a candidate needs a value");
    this.session.check("elect", "write", options, LOCK_OPTIONS);
    return acquire(this.session, name, options, value);
  }

  /** Follows the leader of an election. `signal` also ends the iteration. */
  async observe(name: Key, options: CallOptions = {}): Promise<Observer> {
    this.session.check("observe", "read", options);
    return new Observer(this.session, name).open(options.signal);
  }

  /** Closes the client with all of its watches, caches, leases, registrations and locks. */
  close(): Promise<void> {
    return this.session.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
