// The URL says what the page shows: `/ui#/keys?key=app/limits&revision=7`. Browsers keep the part after `#` to themselves.

import { signal } from "@preact/signals";
import { type Query, url } from "./api/http";
import { type Bytes, fromPercent } from "./bytes";

type Route = { view: string; params: Partial<Record<string, Bytes>> };

function read(hash: string): Route {
  const [, view, query = ""] = /^#\/?(\w*)\??(.*)$/.exec(hash) ?? [];
  const pairs = Array.from(query.matchAll(/(\w+)=([^&]*)/g), ([, name, value = ""]) => [name, fromPercent(value)]);
  return { view: view || "keys", params: Object.fromEntries(pairs) };
}

export const route = signal(read(location.hash));
let replacing = 0;

addEventListener("hashchange", () => {
  clearTimeout(replacing);
  route.value = read(location.hash);
});

export const param = (name: string): Bytes | undefined => route.value.params[name];

export function numberParam(name: string): number | undefined {
  return /^\d{1,16}$/.test(param(name) ?? "") ? Number(param(name)) : undefined;
}

/** The link to this view with some parameters changed. */
export const href = (changes: Query): string => url(`#/${route.value.view}`, { ...route.value.params, ...changes });

export function go(link: string): void {
  clearTimeout(replacing);
  location.hash = link;
  route.value = read(link);
}

/** Like `go`, without an entry in the browser's history. Browsers limit how often a page may do that, so it waits. */
export function replace(link: string): void {
  clearTimeout(replacing);
  const before = location.hash;
  // A link that the user has just followed changes the URL before `hashchange` can cancel this.
  replacing = window.setTimeout(() => location.hash === before && history.replaceState(null, "", link), 200);
  route.value = read(link);
}
