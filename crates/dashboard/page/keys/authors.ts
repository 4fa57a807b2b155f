// Who wrote the keys of a table. A listing has no authors, so they come from the history, by revision.

import { useEffect, useState } from "preact/hooks";
import { type Api, Problem, url } from "../api/http";
import { RETRY_MS } from "../api/query";
import { read } from "../api/session";
import type { Bytes } from "../bytes";
import type { HistoryEnd } from "../format";

/** Leaves most of a browser's six connections to the rest of the page. */
const AT_ONCE = 3;

/** `end` is known once a revision was older than the history. */
type Authors = { names: Map<number, string | null | undefined>; end?: HistoryEnd };

export function useAuthors(prefix: Bytes, revisions: number[]): Authors {
  const [known, setKnown] = useState<Authors>({ names: new Map() });
  const [isReading, setReading] = useState(false);
  const wanted = [...new Set(revisions)]
    .filter((revision) => !known.names.has(revision) && revision > (known.end?.oldest_revision ?? 0))
    .slice(0, AT_ONCE);

  useEffect(() => {
    if (isReading || !wanted.length) return;
    setReading(true);
    const next = { ...known, names: new Map([...known.names].filter(([revision]) => revisions.includes(revision))) };
    const lookUp = async (revision: number): Promise<void> => {
      try {
        const path = url("/v1/history", { prefix, after: revision - 1, before: revision + 1 });
        next.names.set(revision, (await read<Api["RevisionPage"]>(path)).items[0]?.by);
      } catch (error) {
        if (error instanceof Problem && error.status === 410) next.end = error.body;
        else await new Promise((resume) => setTimeout(resume, RETRY_MS));
      }
    };
    void Promise.all(wanted.map(lookUp)).then(() => {
      setKnown(next);
      setReading(false);
    });
  });
  return known;
}
