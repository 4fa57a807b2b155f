// The maps and syncs of the node that serves the page.

import type { VNode } from "preact";
import { useEffect, useState } from "preact/hooks";
import type { Api } from "../api/http";
import { repeat } from "../api/query";
import { ask } from "../api/session";
import { count, latency, perSecond, size } from "../format";
import { Facts } from "../parts/controls";
import { href, param, replace } from "../route";
import { parseScrape, quantileMs, rate, type Scrape } from "./scrape";

const MINUTE_MS = 60_000;

type Props = { statuses: Api["StatusBody"][] };

function Figures({ statuses }: Props): VNode {
  const [scrapes, setScrapes] = useState<Scrape[]>([]);
  useEffect(
    () =>
      repeat(2000, async () => {
        // The banner tells of a node that does not answer.
        const answer = await ask({ path: "/metrics" }).catch(() => null);
        if (!answer) return;
        const next = parseScrape(answer[0], Number(answer[1].get("Mmapd-Node")));
        setScrapes((all) => [...all.filter(({ time }) => next.time - time < MINUTE_MS), next]);
      }),
    [],
  );
  const last = scrapes.at(-1);
  if (!last) return <p class="loading">Loading…</p>;
  // Behind a load balancer the scrapes come from different nodes.
  const first = scrapes.find(({ node }) => node === last.node) ?? last;
  const status = statuses.find(({ id }) => id === last.node);
  const commit = (part: number): string => latency(quantileMs(part, first, last, "raft_commit_latency_seconds_bucket"));
  const file = (name: string): Record<string, string> => {
    const get = (metric: string): number | undefined => last.series.get(`mmap_${metric}{file="${name}"}`);
    return {
      Mapped: size(get("mapped_bytes")),
      Resident: size(get("resident_bytes")),
      Remaps: count(get("remaps_total")),
      Syncs: count(get("msyncs_total")),
      "Sync p99": latency(quantileMs(0.99, first, last, `mmap_msync_duration_seconds_bucket{file="${name}"`)),
      Synced: size(get("msync_bytes_total")),
      "Failed syncs": count(get("msync_errors_total")),
    };
  };
  return (
    <div class="stack">
      <p class="muted small">
        Node {last.node}. Rates and percentiles cover up to the last minute. Only a leader measures commits.
      </p>
      <h3>Log</h3>
      <Facts
        of={{
          Size: size(status?.log_size_bytes),
          ...file("log"),
          "Commit p50": commit(0.5),
          "Commit p99": commit(0.99),
        }}
      />
      <h3>Database</h3>
      <Facts
        of={{
          Size: size(status?.db_size_bytes),
          ...file("db"),
          Live: size(status?.db_live_bytes),
          "Entries applied": perSecond(rate(first, last, "raft_applied_entries_total")),
        }}
      />
    </div>
  );
}

export function Storage({ statuses }: Props): VNode {
  const isOpen = Boolean(param("files"));
  return (
    <details
      class="card storage"
      open={isOpen}
      onToggle={(event) => replace(href({ files: event.currentTarget.open }))}
    >
      <summary>Storage statistics for this node</summary>
      {isOpen && <Figures statuses={statuses} />}
    </details>
  );
}
