// Finds the first contents of a cache that may start without a quorum.

import { ForbiddenError, UnauthenticatedError, UnavailableError } from "./errors.js";
import { list } from "./listing.js";
import { quote } from "./log.js";
import { TokenUnavailableError } from "./protocol.js";
import type { Session } from "./session.js";
import { now, sleep } from "./time.js";
import { type Key, keyText, type Snapshot } from "./values.js";

/** A linearizable read, a stale read, or the fallback file. */
export type Source = "quorum" | "stale" | "file";

export interface Contents {
  listing: Snapshot;
  origin: string | undefined;
  source: Source;
}

// These limit each page, so that a large prefix is not mistaken for an outage.
const QUORUM_WAIT = 3000;
const STALE_WAIT = 1000;
const PAUSE = 250;

/** @internal Also returns why the linearizable read failed. `saved` is from the fallback file. */
export async function firstContents(
  session: Session,
  prefix: Key,
  saved: Contents | undefined,
  signal: AbortSignal,
): Promise<Contents & { error?: Error }> {
  const { transport } = session;
  await transport.signIn(signal);
  const end = now() + transport.deadline;
  const wait = Math.min(transport.deadline, QUORUM_WAIT) || QUORUM_WAIT;
  for (;;) {
    try {
      const listed = await list(session, prefix, {}, (request) =>
        transport.send(request, { signal, until: now() + wait }),
      );
      return { ...listed, source: "quorum" };
    } catch (error) {
      if (!(error instanceof UnavailableError || (saved && error instanceof TokenUnavailableError))) throw error;
      let best = (await newestStale(session, prefix, signal)) ?? saved;
      if (best && saved && saved.origin === best.origin && saved.listing.revision > best.listing.revision) best = saved;
      if (best) {
        const from = best === saved ? "the fallback file" : "a stale read";
        const cause = best === saved ? "" : ", because no quorum responded";
        transport.log.warn(
          `${quote(keyText(prefix))} starts from ${from}, at revision ${best.listing.revision}${cause}: ${error}`,
        );
        return { ...best, error };
      }
      if (now() >= end) throw error;
    }
    await sleep(PAUSE, signal);
  }
}

/** Asks all endpoints at once. Ignores empty responses, which may come from a wiped node. */
async function newestStale(session: Session, prefix: Key, signal: AbortSignal): Promise<Contents | undefined> {
  const { transport } = session;
  const ask = (node: number) =>
    list(session, prefix, { consistency: "stale" }, (request) =>
      transport.attempt({ ...request, timeout: STALE_WAIT }, node, signal),
    ).catch((error) => {
      if (error instanceof UnauthenticatedError || error instanceof ForbiddenError) throw error;
      return [];
    });
  const responses = await Promise.all(transport.urls.map((_, node) => ask(node)));
  signal.throwIfAborted();
  const [newest] = responses
    .flat()
    .filter(({ listing, origin }) => listing.size && !transport.clusters.isSuperseded(origin))
    .sort((one, other) => other.listing.revision - one.listing.revision);
  return newest && { ...newest, source: "stale" };
}
