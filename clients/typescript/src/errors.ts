/** The base class of all errors of the client. */
export class MmapdError extends Error {
  override name = "MmapdError";
  /** The server's error code, such as "over-quota". Undefined if the error is not from a node. */
  code?: string;
  /** Narrows down some codes, such as "fence" or "condition" for "precondition-failed". */
  reason?: string;
  /** The ID of the cluster that responded. */
  cluster?: string;
  status?: number;
  /** The request's ID in the node's log. */
  requestId?: string;
  /** Whether the write may have happened, or still may. If false, it did not and will not. */
  mayHaveApplied = false;
  /** Pass it to the same call to retry the write safely. */
  idempotencyKey?: string;
  /** @internal Whether the node did not respond in time. */
  isHung = false;
}

/** No node completed the request before the deadline. */
export class UnavailableError extends MmapdError {
  override name = "UnavailableError";
  /** How many milliseconds an overloaded node asked the client to wait. */
  retryAfter = 0;
}

/** The lease does not exist. */
export class NotFoundError extends MmapdError {
  override name = "NotFoundError";
}

/** Another client holds the lock. */
export class ConflictError extends MmapdError {
  override name = "ConflictError";
}

/** The condition of a write did not hold. */
export class PreconditionFailedError extends MmapdError {
  override name = "PreconditionFailedError";
}

/** An increment would pass its `min` or `max`, so nothing has changed. */
export class BoundFailedError extends PreconditionFailedError {
  override name = "BoundFailedError";
  /** The counter, relative to the client's prefix. */
  key = "";
  /** A bigint only if its magnitude is 2^53 or more. */
  value: number | bigint = 0;
  /** The counter's remaining time to live in milliseconds, if it has one. */
  ttl?: number;
}

/** The lock is no longer held: a fenced write was rejected, or a block was not protected to its end. */
export class LockLostError extends PreconditionFailedError {
  override name = "LockLostError";
}

/** The revision is not in the cluster's history, or came from another cluster. Read the keys again. */
export class CompactedError extends MmapdError {
  override name = "CompactedError";
}

/** The token is missing, unknown or expired. */
export class UnauthenticatedError extends MmapdError {
  override name = "UnauthenticatedError";
}

/** The token lacks a permission. */
export class ForbiddenError extends MmapdError {
  override name = "ForbiddenError";
}

/** The client, or the cache or lease in question, was closed. */
export class ClosedError extends MmapdError {
  override name = "ClosedError";
}

/** An endpoint, a credential or a certificate is unusable. */
export class ConfigError extends MmapdError {
  override name = "ConfigError";
}

/** The keys of a `config` are missing, unreadable, or rejected by its schema. The message contains no values. */
export class InvalidConfigError extends MmapdError {
  override name = "InvalidConfigError";
  revision = 0;
  /** The keys or fields at fault, such as "app/db/port". */
  paths: string[] = [];
  /** What the schema threw or reported. It may contain values, so it is not enumerable. */
  declare readonly details?: unknown;
}
