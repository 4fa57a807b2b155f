// While a test node runs, `connect()` without an endpoint or context reaches it, and no real cluster.

import { ConfigError } from "./errors.js";
import { mayRead } from "./variables.js";

/**
 * Tells the clients in child processes that MMAPD_ENDPOINTS is a test node's. The Python client reads it too.
 * The underscore keeps a server from reporting it as an unknown setting.
 */
const MARKER = "_MMAPD_TEST_NODE";

type Variables = Record<string, string | undefined>;

interface State {
  /** The URLs of the running test nodes, oldest first. */
  nodes: string[];
  /** Undoes the changes to the environment. */
  restore?: () => void;
  /** By endpoint, the number of open clients that found it in the environment while no test node ran. */
  uncaptured: Map<string, number>;
}

/** A process can load both the ES module and the CommonJS build, which must share this. */
function state(): State {
  const shared = globalThis as unknown as Record<symbol, State | undefined>;
  const key = Symbol.for("mmapd.capture");
  shared[key] ??= { nodes: [], uncaptured: new Map() };
  return shared[key];
}

/** The newest test node of this process, or else of its parent. */
export function capturingNode(): string | undefined {
  return state().nodes.at(-1) ?? ((mayRead(MARKER) && process.env[MARKER]) || undefined);
}

/** Counts a client that has opened (1) or closed (-1). */
export function countUncaptured(url: string, change: 1 | -1): void {
  const { uncaptured } = state();
  const count = (uncaptured.get(url) ?? 0) + change;
  if (count) uncaptured.set(url, count);
  else uncaptured.delete(url);
}

function assign(env: Variables, variables: Variables): void {
  for (const [name, value] of Object.entries(variables)) {
    if (value === undefined) delete env[name];
    else env[name] = value;
  }
}

/** Points the `environments` at a test node. Returns a function that ends this, and that can be called repeatedly. */
export function capture(url: string, environments: Variables[]): () => void {
  const shared = state();
  if (shared.uncaptured.size) {
    throw new ConfigError(
      `a client of ${[...shared.uncaptured.keys()].join(", ")} from an earlier \`connect()\` is still open, so the test ` +
        "could write there; connect after the test node has started, and not on import, or close that client first",
    );
  }
  const update = () => {
    shared.restore?.();
    shared.restore = undefined;
    const newest = shared.nodes.at(-1);
    if (!newest) return;
    // Unlike a missing variable, an empty one is not filled in from a `.env` file.
    const variables = { MMAPD_ENDPOINTS: newest, MMAPD_CONTEXT: "", [MARKER]: newest };
    const originals = environments.map(
      (env) => [env, Object.fromEntries(Object.keys(variables).map((name) => [name, env[name]]))] as const,
    );
    shared.restore = () => {
      for (const [env, original] of originals) assign(env, original);
    };
    for (const env of environments) assign(env, variables);
  };
  shared.nodes.push(url);
  update();
  let isActive = true;
  return () => {
    if (!isActive) return;
    isActive = false;
    shared.nodes.splice(shared.nodes.indexOf(url), 1);
    update();
  };
}
