// A throwaway node for tests.

import { spawn } from "node:child_process";
import { rmSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { runInThisContext } from "node:vm";
import { capture } from "./capture.js";
import { Client, ConfigError, UnavailableError } from "./node.js";

export interface NodeOptions {
  /** The path of the binary. The default is that of the package `mmapd-server-OS-CPU`, or else `mmapd` in PATH. */
  binary?: string;
  /** Settings, such as `{ MMAPD_WATCH__PROGRESS: "1s" }`. This process's own `MMAPD_*` variables are ignored. */
  env?: Record<string, string>;
}

export interface TestNode extends AsyncDisposable {
  readonly url: string;
  readonly client: Client;
  /** Closes the client, stops the node and deletes its data. */
  close(): Promise<void>;
}

/** All nodes share one listener for the process's exit, because Node.js warns of many. */
const cleanups = new Set<() => void>();

function cleanUp(): void {
  for (const each of cleanups) each();
}

const SERVER_PACKAGE = `mmapd-server-${process.platform}-${process.arch}`;

/** The application depends on the server's package, so the search starts at its directory and its main script. */
function packagedBinary(): string | undefined {
  for (const origin of ["package.json", ...process.argv.slice(1, 2)]) {
    try {
      return createRequire(resolve(origin)).resolve(`${SERVER_PACKAGE}/bin/mmapd`);
    } catch {
      // The package is not installed there.
    }
  }
  return undefined;
}

/** Jest gives each test file a copy of `process.env`, while child processes inherit the original. */
const environments = () => [process.env, runInThisContext("globalThis.process?.env") ?? process.env];

/**
 * Starts an empty node on a free loopback port, with its data in a temporary directory.
 * Until it is closed, `connect()` without an endpoint or context reaches the newest node, also in child processes.
 * Throws `ConfigError` if a client from an earlier such call is still open, because that one may reach a real cluster.
 */
export async function startNode({ binary = packagedBinary() ?? "mmapd", env }: NodeOptions = {}): Promise<TestNode> {
  const cwd = await mkdtemp(join(tmpdir(), "mmapd-"));
  const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith("MMAPD_"));
  const child = spawn(binary.includes("/") ? resolve(binary) : binary, ["--listen=127.0.0.1:0", "--log-level=info"], {
    cwd,
    env: { ...Object.fromEntries(inherited), ...env },
    stdio: ["ignore", "ignore", "pipe"],
  });
  const exited = new Promise((done) => child.once("close", done));
  // Test runners may exit without running their hooks.
  const atExit = () => {
    child.kill("SIGKILL");
    rmSync(cwd, { recursive: true, force: true, maxRetries: 3 });
  };
  if (!cleanups.size) process.once("exit", cleanUp);
  cleanups.add(atExit);
  let client: Client | undefined;
  let endCapture: (() => void) | undefined;
  const close = async () => {
    await client?.close();
    endCapture?.();
    child.kill("SIGKILL");
    await exited;
    cleanups.delete(atExit);
    if (!cleanups.size) process.off("exit", cleanUp);
    await rm(cwd, { recursive: true, force: true });
  };
  const timer = setTimeout(() => child.kill("SIGKILL"), 30_000);
  try {
    const url = await new Promise<string>((found, failed) => {
      let log = "";
      const read = (text: string) => {
        log += text;
        const address = /listen\W+(127\.0\.0\.1:\d+)\D/.exec(log);
        if (!address) return;
        child.stderr.off("data", read).resume();
        found(`http://${address[1]}`);
      };
      child.stderr.setEncoding("utf8").on("data", read);
      child.on("error", (cause) =>
        failed(
          new ConfigError(`cannot run ${binary}; install ${SERVER_PACKAGE}-VERSION.tgz, or give its path`, { cause }),
        ),
      );
      exited.then(() => failed(new UnavailableError(`mmapd did not start:\n${log}`)));
    });
    client = new Client({ endpoints: url });
    await client.txn({});
    endCapture = capture(url, environments());
    return { url, client, close, [Symbol.asyncDispose]: close };
  } catch (error) {
    await close();
    throw error;
  } finally {
    clearTimeout(timer);
  }
}
