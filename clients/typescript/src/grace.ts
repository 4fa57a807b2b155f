// Lets a watch or a lock's waiter continue when its token is replaced only after it has expired.

import { UnauthenticatedError } from "./errors.js";
import { now } from "./time.js";
import type { Transport } from "./transport.js";

/** The time between two attempts with a rejected token. */
export const GRACE_PAUSE = 250;

/** A series of rejections of the token, which may last for the client's deadline. */
export class Grace {
  readonly #transport: Transport;
  #end?: number;

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** Whether to retry after this error, because a newer token can still be expected. */
  covers(error: unknown): boolean {
    if (!(error instanceof UnauthenticatedError && this.#transport.reloadsToken)) return false;
    this.#end ??= now() + this.#transport.deadline;
    return now() < this.#end;
  }

  /** A node has accepted the token. */
  reset(): void {
    this.#end = undefined;
  }
}
