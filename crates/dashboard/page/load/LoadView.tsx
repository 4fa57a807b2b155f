import { useComputed } from "@preact/signals";
import type { VNode } from "preact";
import { useMemo } from "preact/hooks";
import { type Api, url } from "../api/http";
import { useQuery } from "../api/query";
import { cluster } from "../cluster/pulse";
import { latency, perSecond } from "../format";
import { CopyCurl, Empty, Pending, Tabs } from "../parts/controls";
import { href, numberParam, param } from "../route";
import { Chart, type Line } from "./Chart";
import { Quotas } from "./Quotas";
import { Top } from "./Top";

const SPANS = [
  { last: "3m", text: "3 minutes", pause: 1000 },
  { last: "15m", text: "15 minutes", pause: 5000 },
  { last: "1h", text: "1 hour", pause: 10_000 },
] as const;

function Charts({ load: { samples, step_seconds: step } }: { load: Api["LoadBody"] }): VNode {
  const times = useMemo(
    () => samples.map((_, at) => Math.floor(Date.now() / 1000) - step * (samples.length - 1 - at)),
    [samples, step],
  );
  if (samples.length < 2) return <Empty icon="load">No data for this period yet.</Empty>;
  const rate = (name: string, color: string, of: (sample: Api["LoadSample"]) => number): Line[] => [
    { name, color, values: samples.map((sample) => of(sample) / step) },
  ];
  const percentiles = (kind: "reads" | "writes", color: string): Line[] => [
    { name: "median", color, values: samples.map((sample) => sample[kind].p50_ms ?? null) },
    { name: "p99", color: "warn", values: samples.map((sample) => sample[kind].p99_ms ?? null) },
  ];
  return (
    <div class="charts">
      <Chart
        title="Writes"
        times={times}
        format={perSecond}
        lines={rate("requests", "accent", (sample) => sample.writes.count)}
      />
      <Chart
        title="Reads"
        times={times}
        format={perSecond}
        lines={rate("requests", "good", (sample) => sample.reads.count)}
      />
      <Chart
        title="Errors"
        times={times}
        format={perSecond}
        lines={rate("429 and 5xx", "bad", (sample) => sample.errors)}
      />
      <Chart title="Write latency" times={times} format={latency} lines={percentiles("writes", "accent")} />
      <Chart title="Read latency" times={times} format={latency} lines={percentiles("reads", "good")} />
    </div>
  );
}

export function LoadView(): VNode {
  const span = SPANS.find(({ last }) => last === param("last")) ?? SPANS[0];
  const node = numberParam("node");
  const path = url("/v1/cluster/load", { last: span.last, node });
  const answer = useQuery<Api["LoadBody"]>(path, span.pause);
  // As text, so that the charts are not drawn again each time the page has asked for the members.
  const members = useComputed(() => cluster.value?.members.map(({ id }) => id).join());
  const nodes = [undefined, ...(members.value?.split(",").map(Number) ?? [])];
  return (
    <div class="stack">
      <div class="row switches">
        <Tabs
          label="Nodes"
          tabs={nodes.map((id) => [id === undefined ? "Cluster" : `Node ${id}`, href({ node: id }), id === node])}
        />
        <Tabs label="Time" tabs={SPANS.map(({ last, text }) => [text, href({ last }), last === span.last])} />
        <span class="grow" />
        <CopyCurl of={path} />
      </div>
      {answer.data?.missing.map((id) => (
        <p key={id} class="notice">
          Node {id} returned no statistics, so its requests are missing here.
        </p>
      ))}
      {answer.data ? <Charts load={answer.data} /> : <Pending of={answer} />}
      <Top node={node} />
      <Quotas />
    </div>
  );
}
