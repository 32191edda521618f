/** What a refusal says; `code` is one of docs/reference/api-problems.md. */
export interface Problem {
  code: string;
  status: number;
  detail: string;
  holder?: { owner: string; expireAt: string; fencingToken: number };
  done?: Run;
  /** Why this start of a scheduled job looks like a mistake. The client has logged it. */
  scheduleWarning?: string;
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
  /** What the names of its owners begin with (`GORILLA_CLIENT_NAME`, or `js/HOST:PID`). */
  name?: string;
  /** The longest wait of one request (seconds; 45). */
  slice?: number;
  /** The access token, or a function that returns the present one. */
  token?: string | (() => string | undefined) | undefined;
  /** A file with the access token, which is read for each request. Not in browsers. */
  tokenFile?: string | undefined;
}

export interface LockOptions {
  /** How long the lock stays held if this program dies (seconds; 30). */
  timeout?: number;
  /** How long to queue (seconds, up to `Infinity`). */
  wait?: number;
  /**
   * The longest time of the hold (seconds; no limit). Then `lock.signal` is aborted, and the hold ends as failed:
   * when the work has stopped, or else with its lease.
   */
  maxLifetime?: number;
  /** Ends the wait. */
  signal?: AbortSignal;
  owner?: string;
  /** false: a hold of the same owner counts as somebody else's. */
  reuse?: boolean;
  mode?: "exclusive" | "shared";
  /** How many may hold the lock at once. */
  limit?: number;
  /** A JSON value that others can read. */
  metadata?: unknown;
  /** The id of a session of `owner`. The lock ends with it; keep the session alive yourself. */
  session?: string;
  /** Shown to those who wait. */
  reason?: string;
}

export interface RunOptions extends LockOptions {
  /**
   * What the job does, for the web page and notifications: one line of up to 200 characters.
   * The job retains its latest description, and "" removes it.
   */
  description?: string;
  /** A failed run reports the type of the work's error. true adds its message, which may contain secrets. */
  failureMessage?: boolean;
}

export interface ScheduleOptions extends RunOptions {
  /**
   * A cron expression; a prefix like `CRON_TZ=Europe/Berlin` overrides `timeZone`.
   * Refused with `already_done` if work for the latest due time has succeeded.
   */
  schedule: string;
  /** The IANA name of the schedule's time zone (this machine's). */
  timeZone?: string;
  /** How long after a due time a job without a run is missed (seconds; an hour, or half the interval). */
  grace?: number;
  /**
   * The call is for the latest due time at or before this moment (that of the call).
   * Giving it marks a start that is far from its due time as deliberate.
   */
  startedAt?: Date;
  /** Refused with `overdue` once the next due time has come, or a newer call waits during an outage. */
  skipOverdue?: boolean;
  /** How many runs of one due time may start (1 to 10; no limit). Then refused with `attempts_exhausted`. */
  attempts?: number;
}

export interface OnceOptions extends Partial<ScheduleOptions> {
  /** Refused with `already_done` if work for this label has succeeded. Not with `schedule`. */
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

/** The name of a lock, or the names of a group: locks that are granted in one step, and lost together. */
export type Resource = string | readonly string[];

export type OnceResult<T> = { ran: true; value: T } | { ran: false; done: Run };

export class Gorilla {
  /** Takes the URLs of nodes, or of a load balancer. What is left out comes from the environment. */
  constructor(endpoints?: string | URL | readonly (string | URL)[], options?: ClientOptions);
  constructor(options: ClientOptions);

  /** Hold a lock while `work` runs. Rejects with `LockLost` as soon as it is lost. */
  withLock<T, Checkpoint = unknown>(resource: Resource, work: Work<T, Checkpoint>): Promise<T>;
  withLock<T, Checkpoint = unknown>(
    resource: Resource,
    options: OnceOptions | undefined,
    work: Work<T, Checkpoint>,
  ): Promise<T>;

  /** As `withLock`, with the first of `resources` that is free. */
  withAnyLock<T, Checkpoint = unknown>(resources: readonly string[], work: Work<T, Checkpoint>): Promise<T>;
  withAnyLock<T, Checkpoint = unknown>(
    resources: readonly string[],
    options: LockOptions | undefined,
    work: Work<T, Checkpoint>,
  ): Promise<T>;

  /** As `withLock`, unless work for `label` has succeeded. It waits for whoever is at work now. */
  runOnce<T, Checkpoint = unknown>(
    resource: Resource,
    label: string,
    work: Work<T, Checkpoint>,
  ): Promise<OnceResult<T>>;
  runOnce<T, Checkpoint = unknown>(
    resource: Resource,
    label: string,
    options: RunOptions | undefined,
    work: Work<T, Checkpoint>,
  ): Promise<OnceResult<T>>;

  /**
   * As `withLock`, unless work for the due time has succeeded. It waits for whoever is at work now.
   * `overdue`, `attempts_exhausted` and `job_paused` reject, because the work is not done.
   */
  runOnce<T, Checkpoint = unknown>(
    resource: Resource,
    options: ScheduleOptions,
    work: Work<T, Checkpoint>,
  ): Promise<OnceResult<T>>;

  /** Acquire a lock; release it in a `finally`. */
  acquire<Checkpoint = unknown>(resource: Resource, options?: OnceOptions): Promise<Lock<Checkpoint>>;

  /** As `acquire`, for the first of `resources` that is free. */
  acquireAny<Checkpoint = unknown>(resources: readonly string[], options?: LockOptions): Promise<Lock<Checkpoint>>;

  /** Any other call of the API, with retries. */
  ask<Body = unknown>(method: string, path: string, options?: AskOptions): Promise<{ status: number; body: Body }>;
}

/** A lock or a group that is held, and extended in the background. */
export class Lock<Checkpoint = unknown> {
  private constructor();
  /** In a group, this, `fencingToken` and the checkpoint are those of the first lock. */
  readonly resource: string;
  readonly resources: readonly string[];
  readonly owner: string;
  /** Send it with every write. */
  readonly fencingToken: number;
  /** The fencing token of each lock, by its name. */
  readonly fencingTokens: Readonly<Record<string, number>>;
  /** The same as `label`. */
  readonly onceFor: string | undefined;
  /** What a success makes done: the option `onceFor`, or the label that the cluster has made of the due time. */
  readonly label: string | undefined;
  /** The due time that this hold is for, if it has a schedule. */
  readonly dueAt: Date | undefined;
  /** What a holder of the lock saved last. An integer that a Number would round is a BigInt. */
  readonly checkpoint: Checkpoint | undefined;
  /** Whether the checkpoint was saved for this due time or label, so that the work can resume from it. */
  readonly checkpointIsCurrent: boolean;
  readonly checkpointSavedBy: string | undefined;
  readonly checkpointSavedAt: string | undefined;
  /** Aborted, with `LockLost` as its reason, when the lock is lost. */
  readonly signal: AbortSignal;
  /** Rejects with `LockLost` when the lock is lost. */
  readonly lost: Promise<never>;
  /** Whether the cluster has confirmed a `release` or `finish`. */
  readonly isReleased: boolean;

  /** Seconds in which nobody else can have the lock. */
  remaining(): number;

  /** Save a JSON value of at most 4 KiB for the next holder; null removes it. */
  saveCheckpoint(checkpoint: Checkpoint | null): Promise<void>;

  /** Release it after work that succeeded, which makes its label done. Rejects unless that is sure. */
  finish(options?: { checkpoint?: Checkpoint | null }): Promise<void>;

  /**
   * Release it. True if the cluster has confirmed that; after false, call it again or leave it to the client.
   * `failure` says why the work for a schedule or label failed, and implies `failed`.
   */
  release(options?: { failed?: boolean; failure?: string }): Promise<boolean>;
}
