// The lines in which two values differ.

import { diffArrays } from "diff";
import type { VNode } from "preact";
import { useMemo } from "preact/hooks";
import { visible } from "../bytes";
import { plural } from "../format";
import { isBinary, readable, type Value } from "../values";

const CONTEXT = 2;
const LINES_MAX = 300;
/** A longer line is compared in pieces, so that a change at its end is seen. */
const PIECES = /.{1,500}/gsu;
/** The search for the shortest difference takes time with the square of its length. */
const EDITS_MAX = 1000;

type Line = [tag: "ins" | "del" | "span" | "em", text: string];

function compare(from: string | undefined, to: string | undefined): Line[] {
  const [before = [], after = []] = [from, to].map((text) =>
    text?.split("\n").flatMap((line) => line.match(PIECES) ?? line),
  );
  const whole = [
    { value: before, removed: true, added: false },
    { value: after, removed: false, added: true },
  ];
  const parts = diffArrays(before, after, { maxEditLength: EDITS_MAX }) ?? whole;
  return parts.flatMap(({ value, added, removed }, at) => {
    const tag = added ? "ins" : removed ? "del" : "span";
    const lines = (texts: string[]): Line[] => texts.map((text) => [tag, text]);
    const [head, tail] = tag === "span" ? [at ? CONTEXT : 0, at < parts.length - 1 ? CONTEXT : 0] : [LINES_MAX, 0];
    const hidden = value.length - head - tail;
    if (hidden < 2) return lines(value);
    const gap: Line = ["em", plural(hidden, tag === "span" ? "unchanged line" : "more line")];
    return [...lines(value.slice(0, head)), gap, ...lines(value.slice(head + hidden))];
  });
}

function linesOf(from?: Value | null, to?: Value | null): Line[] {
  const [before, after] = [from, to].map((side) => (side ? readable(side) : undefined));
  if (!from || !to) return compare(before, after);
  const type: Line[] =
    from.content_type === to.content_type ? [] : [["em", `${from.content_type} → ${to.content_type}`]];
  if (before !== after) return [...type, ...compare(before, after)];
  if (from.value === to.value) return [...type, ["em", "The values are the same."]];
  return [...type, ["em", isBinary(to) ? "The values differ beyond the displayed bytes." : "Only whitespace differs."]];
}

export function Diff({ from, to }: { from?: Value | null; to?: Value | null }): VNode {
  const lines = useMemo(() => linesOf(from, to), [from, to]);
  return (
    <div class="diff">
      {lines.map(([Tag, text], at) => (
        <Tag key={at}>{visible(text.replaceAll("\t", "    ").replace(/\r$/, "␍"))}</Tag>
      ))}
    </div>
  );
}
