// Brings back a key or a folder. A restore is a new write, so it can itself be undone.

import { type Api, explain, once, url } from "../api/http";
import { current } from "../api/keys";
import { readLatest, write } from "../api/session";
import { type Bytes, fromPercent, keyOf, showKey } from "../bytes";
import { backToNow, checkSize, lifetimeOf, planOf, single, summary } from "../changes/writes";
import { plural } from "../format";
import { type Choice, confirm, inform } from "../parts/Confirm";
import { announce } from "../parts/controls";
import type { Value } from "../values";

type Difference = Api["Difference"];

export const keyOfDifference = ({ from, to }: Difference): Bytes => keyOf(from ?? to ?? {});

export function nextPage(prefix: Bytes, { from, to, next }: Api["DiffPage"]): string | null {
  return next ? url("/v1/diff", { prefix, from, to, after: fromPercent(next) }) : null;
}

export async function restoreKey(key: Bytes, then: Value, revision: number): Promise<void> {
  try {
    const now = await current(key);
    const call = single({ key, now, next: { ...then, ...lifetimeOf(now) } });
    const sent = once(call);
    const life = now?.lease || now?.ttl ? "The key keeps its lease or TTL." : "The key will have no lease or TTL.";
    confirm({
      title: "Restore this version?",
      text: `This ${now ? "overwrites" : "creates"} ${showKey(key)} with the value of revision ${revision}, as a new version. ${life}`,
      action: "Restore",
      calls: [call],
      done: `${showKey(key)} is restored.`,
      run: () => write(sent).then(backToNow),
    });
  } catch (error) {
    announce(explain(error));
  }
}

/** All keys that differ between two revisions. `command` is the advice if there are too many. */
export async function differences(
  prefix: Bytes,
  between: { from: number; to?: number },
  command: string,
): Promise<Difference[]> {
  const all: Difference[] = [];
  let bytes = 0;
  for (let path: string | null = url("/v1/diff", { prefix, ...between }); path; ) {
    const page: Api["DiffPage"] = await readLatest(path);
    all.push(...page.items);
    for (const one of page.items) bytes += (one.from?.size ?? 0) + (one.to?.size ?? 0);
    checkSize(all.length, bytes, command);
    path = nextPage(prefix, page);
  }
  return all;
}

/** A key with a lease or TTL belongs to a running program. A restore would announce a dead one, or hide a live one. */
const isLasting = ({ from, to }: Difference): boolean => !(from?.lease || from?.ttl || to?.lease || to?.ttl);

function choice(all: Difference[], onlyMissing: boolean): Choice {
  const wanted = onlyMissing ? all.filter(({ to }) => !to) : all;
  const writes = wanted.filter(isLasting).map((one) => ({ key: keyOfDifference(one), now: one.to, next: one.from }));
  const skipped = wanted.length - writes.length;
  const plan = planOf(writes, "restore", onlyMissing);
  const sentences = [
    plan.text,
    writes.length > 0 && onlyMissing && "It keeps all newer writes, including those made while it runs.",
    skipped > 0 && `It skips ${plural(skipped, "key")} with a lease or TTL.`,
  ];
  return {
    ...plan,
    label: onlyMissing ? "Only deleted keys" : "All keys",
    summary: summary(writes),
    text: sentences.filter(Boolean).join(" "),
  };
}

export async function restoreFolder(prefix: Bytes, revision: number): Promise<void> {
  try {
    const all = await differences(prefix, { from: revision }, "mmapctl revert");
    const everything = choice(all, false);
    if (everything.isDisabled) return announce(`The restore has nothing to do. ${everything.text}`);
    confirm({
      title: `Restore ${showKey(prefix) || "all keys"} to revision ${revision}?`,
      action: "Restore",
      choices: [everything, choice(all, true)],
    });
  } catch (error) {
    inform("Cannot restore this folder", explain(error));
  }
}
