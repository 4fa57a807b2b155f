// Gets tokens from a shell command, by the same rules as mmapctl. Requests use the previous token while it runs.

import { spawn } from "node:child_process";
import { isatty } from "node:tty";
import type { Log } from "./log.js";
import { TokenUnavailableError } from "./protocol.js";
import { now } from "./time.js";

const TIMEOUT = 30_000;
const TIMEOUT_ON_TERMINAL = 180_000;
/** The shortest time between two runs, except for the first run after a rejection. */
const PAUSE = 1000;
const OUTPUT_MAX = 64 << 10;
/** How long to read after the command has exited. It may have left a daemon that holds the pipe. */
const DRAIN = 100;

export class TokenCommand {
  readonly #command: string;
  readonly #log: Log;
  readonly #closed = new AbortController();
  #token = "";
  #failure = "";
  #running?: Promise<void>;
  /** A rejection caused the current or last run. */
  #wasRejected = false;
  #finishedAt?: number;
  #refreshAt = Number.POSITIVE_INFINITY;

  constructor(command: string, log: Log) {
    this.#command = command;
    this.#log = log;
  }

  /** Starts the first run. Returns nothing once that has ended. */
  signIn(): Promise<void> | undefined {
    return this.#finishedAt === undefined ? this.#start() : undefined;
  }

  async get(): Promise<string> {
    if (!this.#running && now() >= this.#refreshAt) {
      this.#wasRejected = false;
      void this.#start();
    }
    await (this.#wasRejected ? this.#running : this.signIn());
    if (!this.#token) throw new TokenUnavailableError(this.#failure);
    return this.#token;
  }

  /** Runs the command again, unless it has already replaced this token. */
  reject(token: string): void {
    if (token !== this.#token || (this.#wasRejected && now() - (this.#finishedAt ?? 0) < PAUSE)) return;
    this.#wasRejected = true;
    void this.#start();
  }

  close(): void {
    this.#closed.abort();
  }

  #start(): Promise<void> {
    this.#running ??= this.#run();
    return this.#running;
  }

  async #run(): Promise<void> {
    try {
      this.#token = parseToken(await execute(this.#command, this.#closed.signal));
      this.#failure = "";
    } catch (error) {
      const isNews = this.#token && !this.#failure && !this.#closed.signal.aborted;
      this.#failure = `the token command failed: ${(error as Error).message}`;
      if (isNews) this.#log.warn(`keeping the previous token: ${this.#failure}`);
    }
    this.#running = undefined;
    this.#finishedAt = now();
    // Halving also paces a command that fails, or prints a cached token until shortly before its expiry.
    this.#refreshAt = now() + Math.max(PAUSE, this.#token ? timeLeft(this.#token) / 2 : 0);
  }
}

function timeLeft(token: string): number {
  try {
    const { exp } = JSON.parse(Buffer.from(token.split(".")[1] ?? "", "base64url").toString());
    if (typeof exp === "number") return exp * 1000 - Date.now();
  } catch {
    // It is no JWT.
  }
  return Number.POSITIVE_INFINITY;
}

function parseToken(output: string): string {
  const token = output.trim().replace(/^(["'])(.*)\1$/, "$2");
  if (!/^[!-~]+$/.test(token) || token.startsWith("{")) throw new Error("it must print one token and nothing else");
  return token;
}

/** Returns the output. Errors never quote it, or the command. */
async function execute(command: string, closed: AbortSignal): Promise<string> {
  closed.throwIfAborted();
  const hasTerminal = isatty(2);
  const limit = hasTerminal ? TIMEOUT_ON_TERMINAL : TIMEOUT;
  const child = spawn("/bin/sh", ["-c", command], {
    stdio: ["ignore", "pipe", "inherit"],
    // The empty variable keeps a client in the command from running the command again.
    env: { ...process.env, MMAPD_TOKEN_COMMAND: "" },
    // Outside the foreground process group, the command could neither prompt nor receive Ctrl-C.
    detached: !hasTerminal,
  });
  let timer: NodeJS.Timeout | undefined;
  try {
    return await new Promise((resolve, reject) => {
      let output = "";
      const finish = (code: number | null) =>
        code === 0 ? resolve(output) : reject(new Error(`exit status: ${code ?? child.signalCode}`));
      closed.onabort = () => reject(closed.reason);
      timer = setTimeout(() => reject(new Error(`it did not finish within ${limit / 1000}s`)), limit);
      child.on("error", reject).on("close", finish);
      child.on("exit", (code) => setTimeout(() => setImmediate(finish, code), DRAIN).unref());
      child.stdout.setEncoding("utf8").on("data", (chunk) => {
        output += chunk;
        if (output.length >= OUTPUT_MAX) reject(new Error("it printed more than 64 KiB"));
      });
    });
  } finally {
    clearTimeout(timer);
    if (child.pid && child.exitCode === null && !child.signalCode) {
      process.kill(hasTerminal ? child.pid : -child.pid, "SIGKILL");
    }
    child.stdout.destroy();
  }
}
