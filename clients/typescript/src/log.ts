// Warnings about background work and about likely mistakes.

/** `console` fits, as do most logging libraries. */
export interface Logger {
  warn(message: string): void;
  /** Receives each failed attempt at a request. */
  debug?(message: string): void;
}

/** Quotes a user's text, so that it cannot forge a log line. */
export const quote = (text: string) => JSON.stringify(text);

/** Limits the memory for mistakes, whose messages may contain an application's data. */
const MAX_MISTAKES = 100;

export class Log {
  readonly #logger: Logger;
  readonly #mistakes = new Set<string>();

  constructor(logger: Logger = { warn: (message) => console.warn(message) }) {
    if (typeof logger?.warn !== "function") throw new TypeError("`logger` needs a method `warn`");
    this.#logger = logger;
  }

  warn(message: string): void {
    this.#write("warn", message);
  }

  debug(message: string): void {
    this.#write("debug", message);
  }

  /** Warns of each mistake once. */
  mistakes(...messages: string[]): void {
    for (const message of messages) {
      if (this.#mistakes.has(message) || this.#mistakes.size >= MAX_MISTAKES) continue;
      this.#mistakes.add(message);
      this.warn(message);
    }
  }

  /** Runs a user's callback, whose failure must not end the background task that calls it. */
  async callback(name: string, run: () => unknown): Promise<void> {
    try {
      await run();
    } catch (error) {
      this.warn(`${name} failed: ${(error as Error | undefined)?.stack ?? error}`);
    }
  }

  #write(level: keyof Logger, message: string): void {
    try {
      this.#logger[level]?.(`mmapd: ${message}`);
    } catch (error) {
      console.warn("mmapd: the logger failed:", message, error);
    }
  }
}
