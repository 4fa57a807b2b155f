// The busiest callers and key prefixes.

import type { VNode } from "preact";
import { type Api, url } from "../api/http";
import { useQuery } from "../api/query";
import { fromText, visible } from "../bytes";
import { count, perSecond, size } from "../format";
import { linkTo } from "../keys/place";
import { CopyCurl, Pending } from "../parts/controls";
import { href, param } from "../route";

const REFRESH_MS = 2000;
const COLUMNS = [
  { field: "requests", title: "Requests", format: perSecond },
  { field: "bytes", title: "Bytes", format: (rate: number) => `${size(Math.round(rate))}/s` },
  { field: "watches", title: "Watches", format: count },
  { field: "rejections", title: "Rejections", format: perSecond },
] as const;

const sort = (): string => (COLUMNS.find(({ field }) => field === param("sort")) ?? COLUMNS[0]).field;

function Ranking({ kind, rows }: { kind: "Caller" | "Prefix"; rows: Api["TopRow"][] }): VNode {
  return (
    <div class="ranking">
      <table aria-label={`${kind} ranking`}>
        <thead>
          <tr>
            <th scope="col">{kind}</th>
            {COLUMNS.map(({ field, title }) => (
              <th key={field} scope="col" aria-sort={field === sort() ? "descending" : undefined}>
                <a href={href({ sort: field })}>{title}</a>
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row) => (
            <tr key={row.name}>
              <td>
                {kind === "Caller" ? (
                  visible(row.name)
                ) : (
                  <a href={linkTo({ folder: fromText(row.name) })}>{visible(row.name) || "(no folder)"}</a>
                )}
              </td>
              {COLUMNS.map(({ field, format }) => (
                <td key={field}>{format(row[field])}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
      {!rows.length && <p class="muted small">No recent requests.</p>}
    </div>
  );
}

export function Top({ node }: { node?: number }): VNode {
  const path = url("/v1/cluster/top", { sort: sort(), node });
  const top = useQuery<Api["TopReport"]>(path, REFRESH_MS);
  return (
    <section class="card stack" aria-label="Top callers and prefixes">
      <div class="row">
        <h2>Top callers and prefixes</h2>
        <span class="muted small grow">last 5 to 10 seconds</span>
        <CopyCurl of={path} />
      </div>
      {top.data ? (
        <div class="rankings">
          <Ranking kind="Caller" rows={top.data.callers} />
          <Ranking kind="Prefix" rows={top.data.prefixes} />
        </div>
      ) : (
        <Pending of={top} />
      )}
    </section>
  );
}
