// One stream of changes for all tabs of a browser. Over HTTP/1.1 a browser opens at most six connections to a node, so
// with a stream for each tab the seventh tab would not load. This module runs as a shared worker, or in the page where
// the browser has none.

import { type Api, Problem, send } from "../api/http";
import { type Bytes, keyOf, percent } from "../bytes";

/** A tab wants the changes after the revision `seen`. It sends null to stop. */
export type Wish = { id: number; token: string | null; prefix: Bytes; seen: number };
/** With `end` the stream has ended for this tab, which has to ask again. */
export type News = { id: number; seen: number; events: Api["WatchEvent"][]; end?: { status: number } };

type Message = { revision?: number; events?: Api["WatchEvent"][] };

/** By token, because a stream shows what its token may see. */
const feeds = new Map<string | null, Feed>();

/** The messages that came together. An `EventSource` could not send a token. */
async function* messages(path: string, token: string | null, signal: AbortSignal): AsyncGenerator<Message[]> {
  // Without the second type the node takes this for an EventSource, which cannot read errors.
  const response = await send(
    { path, headers: { Accept: "text/event-stream, application/problem+json" } },
    token,
    signal,
  );
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let [rest, event] = ["", ""];
  for (let part = await reader?.read(); part && !part.done; part = await reader?.read()) {
    const lines = part.value.split("\n");
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? "";
    const found: Message[] = [];
    for (const line of lines) {
      if (line.startsWith("event:")) event = line.slice(6).trim();
      else if (line.startsWith("data:") && (event === "change" || event === "progress"))
        found.push(JSON.parse(line.slice(5)));
    }
    if (found.length) yield found;
  }
}

class Feed {
  /** The newest tab is the last. */
  private readonly tabs = new Map<MessagePort, Wish>();
  private stream = new AbortController();

  constructor(private readonly token: string | null) {}

  set(port: MessagePort, wish: Wish | null): void {
    this.tabs.delete(port);
    if (wish) this.tabs.set(port, wish);
    void this.run();
  }

  /** Begins the stream anew, for what all tabs want now. */
  private async run(): Promise<void> {
    this.stream.abort();
    this.stream = new AbortController();
    const [{ signal }, wishes] = [this.stream, [...this.tabs.values()]];
    if (!wishes.length) return;
    const prefixes = new Set(wishes.map(({ prefix }) => `prefix=${percent(prefix)}`));
    const path = `/v1/watch?${[...prefixes].join("&")}&from_revision=${Math.min(...wishes.map(({ seen }) => seen)) + 1}`;
    let problem: Problem | undefined;
    try {
      for await (const some of messages(path, this.token, signal)) if (!signal.aborted) this.pass(some);
    } catch (error) {
      if (error instanceof Problem) problem = error;
    }
    if (signal.aborted) return;
    for (const [port, { id, seen }] of this.concerned(problem)) {
      port.postMessage({ id, seen, events: [], end: { status: problem?.status ?? 0 } } satisfies News);
      this.tabs.delete(port);
    }
    void this.run();
  }

  private pass(some: Message[]): void {
    const all = some.flatMap((message) => message.events ?? []);
    for (const [port, tab] of this.tabs) {
      const events = all.filter((event) => event.mod_revision > tab.seen && keyOf(event).startsWith(tab.prefix));
      tab.seen = Math.max(tab.seen, some.at(-1)?.revision ?? 0);
      port.postMessage({ id: tab.id, seen: tab.seen, events } satisfies News);
    }
  }

  /** The tabs that a stream has ended for. The wish of one tab must not end the streams of the others. */
  private concerned(problem?: Problem): [MessagePort, Wish][] {
    const tabs = [...this.tabs];
    if (problem?.status === 403) return tabs.slice(-1);
    const late = tabs.filter(([, { seen }]) => seen < (problem?.body.oldest_revision ?? 0));
    return late.length ? late : tabs;
  }
}

export function serve(port: MessagePort): void {
  let feed: Feed | undefined;
  port.onmessage = ({ data: wish }: MessageEvent<Wish | null>) => {
    if (wish && !feeds.has(wish.token)) feeds.set(wish.token, new Feed(wish.token));
    const next = wish ? feeds.get(wish.token) : undefined;
    if (feed !== next) feed?.set(port, null);
    feed = next;
    feed?.set(port, wish);
  };
}

addEventListener("connect", (event) => (event as MessageEvent).ports.forEach(serve));
