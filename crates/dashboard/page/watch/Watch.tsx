// A folder while it changes: a tile for each of its first keys, and the last changes.

import { signal } from "@preact/signals";
import type { VNode } from "preact";
import { useEffect, useState } from "preact/hooks";
import { type Api, url } from "../api/http";
import { repeat, useQuery } from "../api/query";
import { type Bytes, keyOf, showKey } from "../bytes";
import { clock, plural } from "../format";
import { foldersOf, linkTo } from "../keys/place";
import { Button, Pending, Revision } from "../parts/controls";
import { Author, ChangeTag } from "../past/Timeline";
import { Undo } from "../past/Undo";
import { preview } from "../values";
import type { News } from "./feed";
import { subscribe } from "./subscribe";

const TILES = 24;
const KEPT = 200;
/** Often enough to look alive, and below the three flashes a second that can harm people. */
const DRAW_MS = 350;

type Change = {
  key: Bytes;
  text: string;
  revision: number;
  isPut: boolean;
  reason: Api["WatchReason"];
  by?: string | null;
  time: number;
};

/** The revision of the last change that was seen, by key and by folder. */
const flashes = signal(new Map<Bytes, number>());

/** Lights up its parent when this key or folder changes. */
export function Flash({ of }: { of: Bytes }): VNode | null {
  const revision = flashes.value.get(of);
  return revision ? <span key={revision} class="flash" /> : null;
}

/** What the stream has told. It is drawn in intervals, because there may be thousands of changes a second. */
class Board {
  readonly tiles: Map<Bytes, { text: string; revision?: number }>;
  changes: Change[] = [];
  total = 0;
  isConnected = false;
  version = 0;
  seen: number;

  constructor(page: Api["Page"]) {
    this.tiles = new Map(page.items.map((item) => [keyOf(item), { text: preview(item) }]));
    this.seen = page.revision;
  }

  take({ events, seen, end }: News): void {
    for (const event of events) {
      const key = keyOf(event);
      if (event.type === "delete") this.tiles.delete(key);
      else if (this.tiles.has(key) || this.tiles.size < TILES)
        this.tiles.set(key, { text: preview(event), revision: event.mod_revision });
    }
    const latest = events.slice(-KEPT).map((event) => ({
      key: keyOf(event),
      text: preview(event),
      revision: event.mod_revision,
      isPut: event.type === "put",
      reason: event.reason,
      by: event.by,
      time: Date.now(),
    }));
    this.changes = [...latest.reverse(), ...this.changes].slice(0, KEPT);
    this.total += events.length;
    this.isConnected = !end;
    this.seen = seen;
    this.version += 1;
  }
}

type Props = { prefix: Bytes; setGaps: (next: (gaps: number) => number) => void };

function Live({ prefix, page, setGaps }: Props & { page: Api["Page"] }): VNode {
  const [board] = useState(() => new Board(page));
  const [isPaused, setPaused] = useState(false);
  const [, setVersion] = useState(0);
  useEffect(() => {
    if (isPaused) return;
    const stop = subscribe(prefix, board.seen, (news) =>
      news.end?.status === 410 ? setGaps((gaps) => gaps + 1) : board.take(news),
    );
    let drawn = board.version;
    const stopDrawing = repeat(DRAW_MS, () => {
      if (drawn === board.version) return;
      drawn = board.version;
      setVersion(drawn);
      flashes.value = new Map(
        board.changes
          .toReversed()
          .flatMap(({ key, revision }) => [key, ...foldersOf(key)].map((name) => [name, revision] as const)),
      );
    });
    return () => {
      stop();
      stopDrawing();
      flashes.value = new Map();
    };
  }, [prefix, board, isPaused, setGaps]);

  const clear = (): void => {
    Object.assign(board, { changes: [], total: 0 });
    setVersion(++board.version);
  };
  const [kind, state] = isPaused ? ["", "Paused"] : board.isConnected ? ["good", "Watching"] : ["warn", "Connecting"];
  return (
    <>
      <div class="row">
        <span class={`tag ${kind}`} role="status">
          {state}
        </span>
        <span class="muted grow">
          {plural(board.total, "change")}, up to revision {board.seen}
        </span>
        <Button onClick={() => setPaused(!isPaused)}>{isPaused ? "Resume" : "Pause"}</Button>
        <Button onClick={clear}>Clear</Button>
      </div>
      <div class="tiles">
        {[...board.tiles].map(([key, { text, revision }]) => (
          <a key={key} href={linkTo({ key })}>
            {revision && <span key={revision} class="flash" />}
            <span class="muted small clipped">{showKey(key.slice(prefix.length) || key)}</span>
            <code class="clipped">{text}</code>
          </a>
        ))}
      </div>
      {(page.more || board.tiles.size >= TILES) && (
        <p class="muted small">Tiles show up to {TILES} keys. The list shows changes to all keys.</p>
      )}
      <div class="lines">
        {board.changes.map((change, at) => (
          <div key={board.total - at} class="line">
            <Revision of={change.revision} />
            <a class="grow clipped" href={linkTo({ key: change.key })}>
              <code>
                {showKey(change.key)} <span class="muted">{change.text}</span>
              </code>
            </a>
            <Author name={change.by} />
            <ChangeTag isPut={change.isPut} reason={change.reason} />
            <time>{clock(change.time)}</time>
            <Undo revision={change.revision} name={prefix} />
          </div>
        ))}
      </div>
    </>
  );
}

function Listed(props: Props): VNode {
  const answer = useQuery<Api["Page"]>(url("/v1/keys", { prefix: props.prefix, limit: TILES }), "still");
  return answer.data ? <Live {...props} page={answer.data} /> : <Pending of={answer} />;
}

export function Watch({ prefix }: { prefix: Bytes }): VNode {
  const [gaps, setGaps] = useState(0);
  return (
    <>
      {gaps > 0 && (
        <p class="notice" role="alert">
          The watch missed changes that have been compacted, so the keys were reloaded.
        </p>
      )}
      <Listed key={gaps} prefix={prefix} setGaps={setGaps} />
    </>
  );
}
