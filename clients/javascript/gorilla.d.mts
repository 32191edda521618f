/** What a refusal says; `code` is one of docs/reference/api-problems.md. */
export interface Problem {
  code: string;
  status: number;
  detail: string;
  holder?: { owner: string; expireAt: string; fencingToken: number };
  done?: Run;
  errors?: { field: string; message: string }[];
  [member: string]: unknown;
}

/** The hold that made a label done. */
export interface Run {
  label: string;
  owner: string;
  /** When it ended (UTC). */
  at: string;
  atMs: number;
  fencingToken: number;
}

export class GorillaError extends Error {}

/** A definite answer, and it was no. */
export class Refused extends GorillaError {
  constructor(status: number, problem: Problem);
  readonly status: number;
  readonly code: string;
  readonly problem: Problem;
}

/** No node could do it. Nothing was done. */
export class Unavailable extends GorillaError {}

/** Nobody knows whether it was done. */
export class OutcomeUnknown extends GorillaError {}

/** What was held is held no more: stop. */
export class LockLost extends GorillaError {
  constructor(lock: { resource: string; fencingToken: number }, why: string);
  readonly resource: string;
  readonly fencingToken: number;
}

export interface ClientOptions {
  /** What the names of its owners begin with. */
  name?: string;
  /** The longest wait of one request (seconds; 45). */
  slice?: number;
  /** The access token, or a function that returns the present one. */
  token?: string | (() => string | undefined) | undefined;
}

export interface LockOptions {
  /** How long the lock stays held if this program dies (seconds; 30). */
  timeout?: number;
  /** How long to queue (seconds, up to `Infinity`). */
  wait?: number;
  /** Ends the wait. */
  signal?: AbortSignal;
  owner?: string;
  /** false: a hold of the same owner counts as somebody else's. */
  reuse?: boolean;
  mode?: "exclusive" | "shared";
  /** How many may hold the lock at once. */
  limit?: number;
  metadata?: unknown;
  /** Shown to those who wait. */
  reason?: string;
}

export interface OnceOptions extends LockOptions {
  /** Refused with `already_done` if work for this label has succeeded. */
  onceFor?: string;
}

export interface AskOptions {
  /** Returns the body of each attempt. */
  body?: () => unknown;
  /** The Idempotency-Key. */
  key?: string | (() => string);
  signal?: AbortSignal;
  /** The longest time of all attempts (milliseconds). */
  deadline?: number;
}

export type Work<T, Checkpoint> = (lock: Lock<Checkpoint>) => T | PromiseLike<T>;

export class Gorilla {
  /** Takes the URLs of nodes, or of a load balancer. */
  constructor(endpoints: string | readonly string[], options?: ClientOptions);

  /** Hold a lock while `work` runs. Rejects with `LockLost` as soon as it is lost. */
  withLock<T, Checkpoint = unknown>(resource: string, options: OnceOptions, work: Work<T, Checkpoint>): Promise<T>;

  /** As `withLock`, with the first of `resources` that is free. */
  withAnyLock<T, Checkpoint = unknown>(
    resources: readonly string[],
    options: LockOptions,
    work: Work<T, Checkpoint>,
  ): Promise<T>;

  /** As `withLock`, unless work for `label` has succeeded. It waits for whoever is at work now. */
  runOnce<T, Checkpoint = unknown>(
    resource: string,
    label: string,
    options: LockOptions,
    work: Work<T, Checkpoint>,
  ): Promise<{ ran: true; value: T } | { ran: false; done: Run }>;

  /** Acquire a lock; release it in a `finally`. */
  acquire<Checkpoint = unknown>(resource: string, options?: OnceOptions): Promise<Lock<Checkpoint>>;

  /** As `acquire`, for the first of `resources` that is free. */
  acquireAny<Checkpoint = unknown>(resources: readonly string[], options?: LockOptions): Promise<Lock<Checkpoint>>;

  /** Any other call of the API, with retries. */
  ask<Body = unknown>(method: string, path: string, options?: AskOptions): Promise<{ status: number; body: Body }>;
}

/** A lock that is held, and extended in the background. */
export class Lock<Checkpoint = unknown> {
  private constructor();
  readonly resource: string;
  readonly owner: string;
  /** Send it with every write. */
  readonly fencingToken: number;
  readonly onceFor: string | undefined;
  /** What a holder of the lock saved last. */
  readonly checkpoint: Checkpoint | undefined;
  readonly checkpointSavedBy: string | undefined;
  readonly checkpointSavedAt: string | undefined;
  /** Aborted, with `LockLost` as its reason, when the lock is lost. */
  readonly signal: AbortSignal;
  /** Rejects with `LockLost` when the lock is lost. */
  readonly lost: Promise<never>;
  /** Whether `release` or `finish` was called before it was lost. */
  readonly isReleased: boolean;

  /** Seconds in which nobody else can have the lock. */
  remaining(): number;

  /** Save a JSON value of at most 4 KiB for the next holder; null removes it. */
  saveCheckpoint(checkpoint: Checkpoint | null): Promise<void>;

  /** Release it after work that succeeded, which makes its label done. Rejects unless that is sure. */
  finish(options?: { checkpoint?: Checkpoint | null }): Promise<void>;

  /** Release it. True if it is surely free; otherwise it expires. */
  release(options?: { failed?: boolean }): Promise<boolean>;
}
