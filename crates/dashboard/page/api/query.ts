// Keeps the answer to a read current while a component shows it.

import { useEffect, useRef, useState } from "preact/hooks";
import { statusOf } from "./http";
import { changes, read, writes } from "./session";

export type Answer<T> = {
  data?: T;
  error?: unknown;
  /** The answer to the current path has not come yet. `data` may belong to an earlier one. */
  isLoading: boolean;
};

/** When to read again: when the store changes, only after writes of this page, or every so many milliseconds. */
type Refresh = "live" | "still" | number;

export const RETRY_MS = 2000;

/** Calls `work` again and again, with a pause after each call, while the tab can be seen. Returns how to stop. */
export function repeat(pause: number, work: () => Promise<void> | void): () => void {
  let isStopped = false;
  const round = async (): Promise<void> => {
    if (isStopped) return;
    if (document.hidden) return document.addEventListener("visibilitychange", round, { once: true });
    await work();
    setTimeout(round, pause);
  };
  void round();
  return () => {
    isStopped = true;
  };
}

/**
 * Also reads again when `cause` changes. At most one request is on its way, so a slider or a busy store cannot flood
 * a slow line.
 */
export function useQuery<T>(path: string | null, refresh: Refresh = "live", cause?: number): Answer<T> {
  const [tick, setTick] = useState(0);
  const [last, setLast] = useState<{ path?: string; version?: string; data?: T; error?: unknown; pause?: number }>({});
  const running = useRef<AbortController | null>(null);
  const version = `${tick} ${cause} ${writes.value} ${refresh === "live" && changes.value}`;
  const pause = typeof refresh === "number" ? refresh : undefined;

  useEffect(() => {
    if (path === null || running.current || (last.path === path && last.version === version)) return;
    running.current = new AbortController();
    const done = (result: typeof last): void => {
      running.current = null;
      setLast({ path, version, pause, ...result });
    };
    read<T>(path, running.current).then(
      (data) => done({ data }),
      (error) => {
        const status = statusOf(error);
        if (status >= 400 && status < 429) done({ error });
        else done({ error, data: last.path === path ? last.data : undefined, pause: RETRY_MS });
      },
    );
  }, [path, version, pause, last]);

  useEffect(() => {
    if (last.pause === undefined) return;
    const timer = setInterval(() => document.hidden || running.current || setTick((tick) => tick + 1), last.pause);
    return () => clearInterval(timer);
  }, [last]);

  useEffect(() => () => running.current?.abort(), []);

  return path === null ? { isLoading: false } : { data: last.data, error: last.error, isLoading: last.path !== path };
}
