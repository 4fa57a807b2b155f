// Takes part in etcd's locks and elections: each client writes `NAME/LEASE`, and the oldest key below `NAME/` wins.

import { ConflictError, LockLostError, MmapdError } from "./errors.js";
import type { Keys } from "./keys.js";
import type { Lease } from "./leases.js";
import { quote } from "./log.js";
import type { Session } from "./session.js";
import { now, sleep } from "./time.js";
import type { Value } from "./values.js";

/** Only the holder of our own lock polls. */
const POLL = 250;

type Held = Keys & { name: string; lease: Lease };

/**
 * Waits until the lock's lease also holds etcd's lock, and returns its key.
 * @internal
 */
export async function campaign(
  session: Session,
  held: Held,
  value: Value,
  end: number,
  signal?: AbortSignal,
): Promise<string> {
  const { name, lease } = held;
  const key = `${name}/${lease.id.toString(16)}`;
  const options = { signal, timeout: session.transport.timeout };
  while (!lease.lost) {
    const queue = [...(await held.list(`${name}/`, { ...options, keysOnly: true })).values()];
    const permanent = queue.find((entry) => entry.lease === undefined);
    if (permanent) {
      const why = "has no lease, and would block etcd's lock forever; move it, or choose another lock name";
      throw new MmapdError(`the key ${quote(permanent.key)} ${why}`);
    }
    const own = queue.find((entry) => entry.key === key);
    if (!own) await held.put(key, value, { ...options, lease: lease.id });
    else if (queue.every((entry) => entry.createRevision >= own.createRevision)) return key;
    else if (now() >= end) throw new ConflictError(`an etcd client holds the lock ${quote(name)}`);
    else await sleep(POLL, signal);
  }
  throw new LockLostError(`the lease was lost while waiting for the lock ${quote(name)}`);
}
