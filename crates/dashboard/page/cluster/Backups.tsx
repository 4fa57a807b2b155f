// What continuous backups can restore, and how current they are.

import type { VNode } from "preact";
import { type Api, explain } from "../api/http";
import { useQuery } from "../api/query";
import { clock, duration, plural, size } from "../format";
import { Facts } from "../parts/controls";

function Archive({ of }: { of: Api["BackupsBody"] }): VNode {
  const { ranges, full, verified } = of;
  const spans = ranges.map(({ from, to }) => `from ${clock(from)} to ${clock(to)}`);
  return (
    <>
      <p>
        {spans.length
          ? `Restorable ${spans.join(" and, after a gap, ")}.`
          : `Nothing can be restored${of.error ? "" : " yet"}.`}
      </p>
      {of.error && (
        <p>
          <strong>Backups are failing:</strong> {of.error}
        </p>
      )}
      {of.warning && <p>Warning: {of.warning}</p>}
      {of.corrupt.length > 0 && <p>Verification excluded {plural(of.corrupt.length, "corrupt object")}.</p>}
      <Facts
        of={{
          Lag: duration(of.lag_ms),
          Checked: clock(of.checked_at),
          "Last full backup": clock(full.at(-1)?.at),
          [verified?.hash_only ? "Verified (hashes only)" : "Verified"]: clock(verified?.at),
          Size: size(full.reduce((sum, { bytes }) => sum + bytes, of.log_bytes)),
        }}
      />
      <code class="muted small">{of.url}</code>
    </>
  );
}

export function Backups(): VNode {
  const { data, error } = useQuery<Api["BackupsBody"]>("/v1/backups", 5000);
  return (
    <section class="card stack backups" aria-label="Backups" style={{ overflowWrap: "anywhere" }}>
      <h2>Backups</h2>
      {error ? (
        <p class="muted">{explain(error)}</p>
      ) : data?.url ? (
        <Archive of={data} />
      ) : (
        data && (
          <p class="muted">
            Continuous backups are disabled. Run <code>mmapctl backups enable URL</code> to start them.
          </p>
        )
      )}
    </section>
  );
}
