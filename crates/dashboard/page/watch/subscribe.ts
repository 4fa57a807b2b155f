// The side of a tab in the shared stream of changes. A tab has one subscription at a time.

import { token } from "../api/session";
import type { Bytes } from "../bytes";
import { type News, serve, type Wish } from "./feed";

type Policy = { createScriptURL(path: string): string };
declare const trustedTypes: { createPolicy(name: string, rules: Policy): Policy } | undefined;

const WORKER = "/ui/feed.js";
const RETRY_MS = 1000;

let port: MessagePort | undefined;
let active: { wish: Wish; onNews: (news: News) => void } | undefined;
let lastId = 0;

const tell = (): void => port?.postMessage(active?.wish ?? null);

function connect(to: MessagePort): void {
  port = to;
  port.onmessage = ({ data: news }: MessageEvent<News>) => {
    if (active?.wish.id !== news.id) return;
    active.wish.seen = news.seen;
    active.onNews(news);
    if (news.end) setTimeout(() => active?.wish.id === news.id && tell(), RETRY_MS);
  };
  tell();
}

function connectAlone(): void {
  const { port1, port2 } = new MessageChannel();
  serve(port2);
  connect(port1);
}

function connectShared(): void {
  const rules = { createScriptURL: () => WORKER };
  const policy = typeof trustedTypes === "undefined" ? rules : trustedTypes.createPolicy("feed", rules);
  // Change the name with the messages, because an open tab may still run the previous worker.
  const worker = new SharedWorker(policy.createScriptURL(WORKER), { type: "module", name: "feed-2" });
  worker.addEventListener("error", connectAlone);
  connect(worker.port);
}

// A tab that left without a word would keep its part of the stream.
addEventListener("pagehide", () => port?.postMessage(null));
addEventListener("pageshow", ({ persisted }) => persisted && tell());

/** Reports the changes after a revision, also those that happen while the connection is broken. Returns how to stop. */
export function subscribe(prefix: Bytes, seen: number, onNews: (news: News) => void): () => void {
  const id = ++lastId;
  active = { wish: { id, token: token.peek(), prefix, seen }, onNews };
  if (port) tell();
  else if ("SharedWorker" in globalThis) connectShared();
  else connectAlone();
  return () => {
    if (active?.wish.id !== id) return;
    active = undefined;
    tell();
  };
}
