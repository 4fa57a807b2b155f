// Reads the text of `/metrics`.

/** The value of each series, by its name with its labels. */
export type Scrape = { node: number; time: number; series: Map<string, number> };

export function parseScrape(text: string, node: number): Scrape {
  const pairs = Array.from(
    text.matchAll(/^mmapd_(.*) (\S+)$/gm),
    ([, name = "", value]) => [name, Number(value)] as const,
  );
  return { node, time: performance.now(), series: new Map(pairs) };
}

/** How much a counter grew in a second. null: the node has restarted in between. */
export function rate(before: Scrape, after: Scrape, name: string): number | null {
  const grown = (after.series.get(name) ?? 0) - (before.series.get(name) ?? 0);
  return after.time > before.time && grown >= 0 ? (1000 * grown) / (after.time - before.time) : null;
}

/** The time that a part of the samples between two scrapes stayed below. `buckets` is how their series begin. */
export function quantileMs(part: number, before: Scrape, after: Scrape, buckets: string): number | null {
  const names = [...after.series.keys()].filter((name) => name.startsWith(buckets));
  const wanted = part * (rate(before, after, names.at(-1) ?? "") ?? 0);
  if (!wanted) return null;
  let [low, below] = [0, 0];
  for (const name of names.slice(0, -1)) {
    const [high, within] = [1000 * Number(/\ble="(.*?)"/.exec(name)?.[1]), rate(before, after, name) ?? 0];
    if (within >= wanted) return low + ((high - low) * (wanted - below)) / (within - below);
    [low, below] = [high, within];
  }
  return low;
}
