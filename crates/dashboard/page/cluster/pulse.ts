// What the page asks its node all the time, whatever view it shows.

import { computed, signal } from "@preact/signals";
import { type Api, Problem, send, statusOf } from "../api/http";
import { repeat } from "../api/query";
import { ask, caller, changes, clusterCa, may, token } from "../api/session";

/** A leader reports a member after one election time-out of silence. With this pause that shows within two seconds. */
const MEMBERS_MS = 400;
const OTHERS_MS = 2000;
const PATIENCE_MS = 5000;
/** The checks contact every member, so they run less often, and whenever a member fails or returns. */
const HEALTH_MS = 3000;
/** The checks themselves wait some seconds for a member that hangs. */
const HEALTH_PATIENCE_MS = 10_000;

/** A rotation changes the CA. */
const CA_MS = 10_000;

export const HEALTH_PATH = "/v1/cluster/health";

/** `lineup` is the one from before the request. */
type Checked = { report?: Api["Health"]; error?: unknown; time: number; lineup: string };

export const cluster = signal<Api["ClusterBody"] | null>(null);
export const health = signal<Checked | null>(null);
/** Changes when the leader does, or the set of unreachable members. */
const lineup = computed(() =>
  JSON.stringify([cluster.value?.leader, cluster.value?.members.filter((one) => !one.answers).map(({ id }) => id)]),
);
export const isHealthOutdated = computed(() => health.value?.lineup !== lineup.value);
/** Since when the node does not answer. 0: it does. */
export const silentSince = signal(0);
/** What a silent node waits for, if it has said so. */
export const waitsFor = signal("");
/** The node's copy of the keys may be old. */
export const isCutOff = signal(false);

async function get<T>(path: string, take: (answer: T, headers: Headers) => void): Promise<void> {
  try {
    const [text, headers] = await ask({ path }, PATIENCE_MS);
    take(JSON.parse(text), headers);
    silentSince.value = 0;
  } catch (error) {
    waitsFor.value = error instanceof Problem && error.body.code === "no-leader" ? error.message : "";
    const isAnswer = [401, 403].includes(statusOf(error));
    silentSince.value = isAnswer ? 0 : silentSince.peek() || Date.now();
  }
}

async function checkHealth(): Promise<void> {
  const before = lineup.peek();
  const result = await ask({ path: HEALTH_PATH }, HEALTH_PATIENCE_MS)
    .then(([text]) => ({ report: JSON.parse(text) }))
    .catch((error) => ({ error }));
  health.value = { ...result, time: Date.now(), lineup: before };
}

/** Keeps the last CA after a failure, because reading it needs a quorum. A cluster may also have none. */
async function readCa(): Promise<void> {
  if (location.protocol !== "https:") return;
  clusterCa.value = await send({ path: "/v1/cluster/ca" }, token.peek(), AbortSignal.timeout(PATIENCE_MS))
    .then((response) => response.json())
    .catch(() => clusterCa.peek());
}

/** Returns how to stop. */
export function follow(): () => void {
  let revisions: (string | null)[] = [];
  const stops = [
    repeat(CA_MS, readCa),
    repeat(OTHERS_MS, async () => {
      await get<Api["CallerBody"]>("/v1/whoami", (answer, headers) => {
        // A follower may know a revision before it has applied it. So each one counts in two rounds.
        revisions = [...revisions.slice(-2), headers.get("Mmapd-Revision")];
        if (new Set(revisions).size > 1) changes.value += 1;
        if (JSON.stringify(answer) !== JSON.stringify(caller.peek())) caller.value = answer;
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
    repeat(MEMBERS_MS / 4, async () => {
      // The browser's clock may have been set back.
      const isOld = Math.abs(Date.now() - (health.peek()?.time ?? 0)) > HEALTH_MS;
      if (!cluster.peek()) health.value = null;
      else if (isOld || isHealthOutdated.peek()) await checkHealth();
    }),
  ];
  return () => {
    for (const stop of stops) stop();
  };
}
