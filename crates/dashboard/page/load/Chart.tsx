import type { VNode } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { clock } from "../format";
import type { Plot } from "./plot";

export type Line = { name: string; color: string; values: (number | null)[] };
type Props = { title: string; times: number[]; lines: Line[]; format: (value?: number | null) => string };

/** Lines over time. Above them are the last values, or those that the pointer or the arrow keys choose. */
export function Chart({ title, times, lines, format }: Props): VNode {
  const host = useRef<HTMLDivElement>(null);
  const [drawn, setDrawn] = useState<Plot | null>(null);
  const [pointed, setPointed] = useState<number | null>(null);
  const [typed, setTyped] = useState<number | null>(null);
  const [colors] = useState(lines.map((line) => line.color));
  useEffect(() => {
    const made = import("./plot").then(({ plot }) => host.current && plot(host.current, colors, format, setPointed));
    made.then(setDrawn, console.warn);
    return () => void made.then((chart) => chart?.destroy(), console.warn);
  }, [colors, format]);
  useEffect(() => drawn?.show([times, ...lines.map((line) => line.values)]), [drawn, times, lines]);

  const last = times.length - 1;
  const at = Math.min(last, pointed ?? typed ?? last);
  const time = clock(1000 * (times[at] ?? 0));
  const words = lines.map(({ name, values }) => `${name} ${format(values[at])}`).join(", ");
  return (
    <section class="card chart" aria-label={title}>
      <div class="row">
        <h2 class="grow">{title}</h2>
        <time>{time}</time>
      </div>
      <div class="row readings">
        {lines.map(({ name, color, values }) => (
          <p key={name}>
            <strong>{format(values[at])}</strong> <span class="dot" style={{ color: `var(--${color})` }} />{" "}
            <span class="muted">{name}</span>
          </p>
        ))}
      </div>
      <input
        type="range"
        class="unseen"
        aria-label={`${title} over time`}
        aria-valuetext={`${time}: ${words}`}
        min={0}
        max={last}
        value={at}
        onInput={(event) => setTyped(event.currentTarget.valueAsNumber)}
        onBlur={() => setTyped(null)}
      />
      <div ref={host} class="plot" />
    </section>
  );
}
