// The chart library. `Chart` loads it when it is first shown.

import uPlot from "uplot";

export type Plot = { show(data: uPlot.AlignedData): void; destroy(): void };

const HEIGHT = 190;

/** `colors` are variables of the style sheet. `onPoint` gets the sample under the pointer. */
export function plot(
  host: HTMLElement,
  colors: string[],
  format: (value: number) => string,
  onPoint: (at: number | null) => void,
): Plot {
  const color =
    (name: string, alpha = "") =>
    (): string =>
      getComputedStyle(host).getPropertyValue(`--${name}`).trim() + alpha;
  const axis = { stroke: color("muted"), font: `11px ${getComputedStyle(host).fontFamily}`, ticks: { show: false } };
  const time = (second: number, step: number): string =>
    new Date(1000 * second).toLocaleTimeString("en-GB", { timeStyle: step < 60 ? "medium" : "short" });
  // A sample between two gaps has no line.
  const lonely = ({ data }: uPlot, line: number): number[] =>
    Array.from(data[line] ?? []).flatMap((value, at, all) =>
      value != null && all[at - 1] == null && all[at + 1] == null ? at : [],
    );
  const chart = new uPlot(
    {
      width: host.clientWidth,
      height: HEIGHT,
      legend: { show: false },
      cursor: { y: false, drag: { x: false }, sync: { key: "load" } },
      scales: { y: { range: (_chart, _min, max) => [0, 1.15 * max || 1] } },
      axes: [
        {
          ...axis,
          size: 24,
          space: 90,
          incrs: [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800],
          grid: { show: false },
          values: (_chart, ticks, _axis, _space, step) => ticks.map((tick) => time(tick, step)),
        },
        {
          ...axis,
          size: 62,
          grid: { stroke: color("border"), width: 1 },
          values: (_chart, ticks) => ticks.map(format),
        },
      ],
      series: [
        {},
        ...colors.map((name) => ({
          stroke: color(name),
          fill: color(name, "1c"),
          width: 1.75,
          points: { show: false, filter: lonely, fill: color(name) },
        })),
      ],
      hooks: { setCursor: [({ cursor }) => onPoint(cursor.idx ?? null)] },
    },
    [[], ...colors.map(() => [])],
    host,
  );
  const resized = new ResizeObserver(() => chart.setSize({ width: host.clientWidth, height: HEIGHT }));
  resized.observe(host);
  const scheme = matchMedia("(prefers-color-scheme: dark)");
  scheme.onchange = () => chart.redraw();
  return {
    show: (data) => chart.setData(data),
    destroy() {
      scheme.onchange = null;
      resized.disconnect();
      chart.destroy();
    },
  };
}
