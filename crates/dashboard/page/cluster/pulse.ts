// What the page asks its node all the time, whatever view it shows.

import { signal } from "@preact/signals";
import { type Api, statusOf } from "../api/http";
import { repeat } from "../api/query";
import { ask, caller, changes, may } from "../api/session";

/** A leader reports a member after one election time-out of silence. With this pause that shows within two seconds. */
const MEMBERS_MS = 400;
const OTHERS_MS = 2000;
const PATIENCE_MS = 5000;

export const cluster = signal<Api["ClusterBody"] | null>(null);
export const statuses = signal<Api["StatusBody"][]>([]);
/** Since when the node does not answer. 0: it does. */
export const silentSince = signal(0);
/** The node's copy of the keys may be old. */
export const isCutOff = signal(false);

async function get<T>(path: string, take: (answer: T, headers: Headers) => void): Promise<void> {
  try {
    const [text, headers] = await ask({ path }, PATIENCE_MS);
    take(JSON.parse(text), headers);
    silentSince.value = 0;
  } catch (error) {
    const isAnswer = [401, 403].includes(statusOf(error));
    silentSince.value = isAnswer ? 0 : silentSince.peek() || Date.now();
  }
}

/** Returns how to stop. */
export function follow(): () => void {
  let revisions: (string | null)[] = [];
  const stops = [
    repeat(OTHERS_MS, async () => {
      await get<Api["CallerBody"]>("/v1/whoami", (answer, headers) => {
        // A follower may know a revision before it has applied it. So each one counts in two rounds.
        revisions = [...revisions.slice(-2), headers.get("Mmapd-Revision")];
        if (new Set(revisions).size > 1) changes.value += 1;
        if (JSON.stringify(answer) !== JSON.stringify(caller.peek())) caller.value = answer;
      });
      if (may("observe"))
        await get<Api["ClusterStatus"]>("/v1/cluster/status", ({ members }) => {
          statuses.value = members;
        });
      isCutOff.value = await ask({ path: "/readyz" }, PATIENCE_MS).then(
        () => false,
        (error) => statusOf(error) === 503,
      );
    }),
    repeat(MEMBERS_MS, async () => {
      if (may("observe"))
        await get<Api["ClusterBody"]>("/v1/cluster", (answer) => {
          cluster.value = answer;
        });
      else cluster.value = null;
    }),
  ];
  return () => {
    for (const stop of stops) stop();
  };
}
