import type { VNode } from "preact";
import { mayAll } from "../api/session";
import { type Bytes, showKey } from "../bytes";
import { foldersOf, linkTo } from "./place";

/** The name of a key or a folder, with a link to each folder above it. */
export function Title({ name }: { name: Bytes }): VNode {
  const above = foldersOf(name).filter((folder) => folder !== name && mayAll("read", folder));
  return (
    <h2 class="title grow">
      {above.map((folder, at) => (
        <a key={folder} href={linkTo({ folder })}>
          {showKey(folder.slice(above[at - 1]?.length))}
        </a>
      ))}
      {showKey(name.slice(above.at(-1)?.length)) || "All keys"}
    </h2>
  );
}
