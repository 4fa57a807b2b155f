// Where the view of keys is, in the tree and in time, and the links to other places.

import { type Query, url } from "../api/http";
import { granted, mayAll } from "../api/session";
import type { Bytes } from "../bytes";
import { numberParam, param, route } from "../route";

export const delimiter = (): Bytes => param("delimiter") ?? "/";

/** undefined: now. */
export const revision = (): number | undefined => numberParam("revision");

/** What the top of the tree shows: a prefix that the user chose, or else all that the token may read. */
export function roots(): { prefixes: Bytes[]; keys: Bytes[] } {
  const root = param("root");
  return root ? { prefixes: [root], keys: [] } : granted("read");
}

/** The folders that a name lies in, outermost first. A folder lies in itself. */
export function foldersOf(name: Bytes): Bytes[] {
  const [found, end] = [[] as Bytes[], delimiter()];
  for (let at = name.indexOf(end); end && at >= 0; at = name.indexOf(end, at + end.length)) {
    found.push(name.slice(0, at + end.length));
  }
  return found;
}

/** The open folder, or that of the open key. undefined: the token may read only single keys there. */
export function folder(): Bytes | undefined {
  const key = param("key");
  if (!key) return param("folder") ?? roots().prefixes[0];
  const around = ["", ...granted("read").prefixes, ...foldersOf(key)];
  return around.findLast((prefix) => key.startsWith(prefix) && mayAll("read", prefix));
}

/** The link to a key or a folder. It keeps the form of the tree, the search and the revision. */
export function linkTo(place: Query): string {
  const { root, delimiter, search, values, revision } = route.value.params;
  return url("#/keys", { root, delimiter, search, values, revision, ...place });
}
