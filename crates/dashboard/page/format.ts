// Numbers and times for people.

type Maybe = number | null | undefined;

const NONE = "–";
const grouped = new Intl.NumberFormat("en");
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const withDate = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "medium" });
const withoutDate = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const UNITS_MS: Record<string, number> = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/** Not for revisions: those are shown as `mmapctl` takes them, without separators. */
export const count = (number: Maybe): string => (number == null ? NONE : grouped.format(number));

export const plural = (number: number, noun: string): string => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/** Such as "nodes 2 and 3". */
export const nodes = (ids: number[]): string =>
  `${ids.length === 1 ? "node" : "nodes"} ${new Intl.ListFormat("en-GB").format(ids.map(String))}`;

export const perSecond = (rate: Maybe): string => (rate == null ? NONE : `${short.format(rate)}/s`);

export function size(bytes: Maybe): string {
  if (bytes == null) return NONE;
  if (bytes < 1024) return `${bytes} B`;
  const unit = Math.min(4, Math.floor(Math.log2(bytes) / 10));
  return `${short.format(bytes / 1024 ** unit)} ${" KMGT"[unit]}iB`;
}

/** A measured time with three digits. */
export function latency(ms: Maybe): string {
  if (ms == null) return NONE;
  return ms < 1000 ? `${short.format(ms)} ms` : `${short.format(ms / 1000)} s`;
}

/** A longer time in whole units. */
export function duration(ms: Maybe): string {
  if (ms == null) return NONE;
  if (ms < 1000) return `${Math.round(ms)} ms`;
  const seconds = Math.floor(ms / 1000);
  const two = (large: string, ofLarge: number, small: string, ofSmall: number): string => {
    const rest = Math.floor((seconds % ofLarge) / ofSmall);
    return `${Math.floor(seconds / ofLarge)} ${large}${rest ? ` ${rest} ${small}` : ""}`;
  };
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return two("min", 60, "s", 1);
  return seconds < 86_400 ? two("h", 3600, "min", 60) : two("d", 86_400, "h", 3600);
}

/** Reads a duration of the API, such as "3599950ms". */
export function millis(text?: string | null): number | null {
  const [, number, unit = ""] = /^(\d+)(\w+)$/.exec(text ?? "") ?? [];
  return UNITS_MS[unit] ? Number(number) * UNITS_MS[unit] : null;
}

/** The time of day, with the date unless it is today. */
export function clock(time?: string | number | null): string {
  if (time == null) return NONE;
  const date = new Date(time);
  if (Number.isNaN(date.getTime())) return String(time);
  const isToday = date.toDateString() === new Date().toDateString();
  return (isToday ? withoutDate : withDate).format(date);
}

/** How long ago a time was, by the browser's clock. */
export const age = (time: string): string => `${duration(Math.max(1000, Date.now() - Date.parse(time)))} ago`;

export type HistoryEnd = { oldest_revision?: number | null; complete_since?: string | null };

/** Says since when the history is complete. Empty if it has never been trimmed. */
export function historyEnd({ oldest_revision, complete_since }: HistoryEnd): string {
  if (!oldest_revision) return "";
  const time = complete_since ? `since ${withDate.format(new Date(complete_since))}, ` : "";
  return `The history is complete ${time}after revision ${oldest_revision}. For older changes, mmapctl can read continuous backups.`;
}
