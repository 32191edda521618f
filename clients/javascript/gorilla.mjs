// Locks of Gorilla for JavaScript: Node.js 20 and later, and browsers. No dependencies: copy it.
// What it promises, and what it leaves out: docs/guides/javascript.md.

const ENDPOINT_DEFAULT = "http://127.0.0.1:4000";
const ATTEMPT_MS = 6_000; // longest attempt, apart from a wait
const ATTEMPT_MS_MIN = 100; // in less, not even "nobody listens there" is heard
const DEADLINE_MS = 15_000; // longest call, likewise
const PAUSE_MS = 100; // first pause after all nodes were asked; it doubles
const PAUSE_MS_MAX = 2_000;
const RELEASE_MS = 5_000; // a release takes no longer; the lock expires anyway
const HOLD_ATTEMPT_SHARE = 0.8; // of a call about a hold: after a dead connection, the rest is for a new one
const SLICE_S = 45; // longest wait of one request: balancers often cut what is silent for a minute
const SHORT_SLICE_S = 4; // near the front of a queue: only a missing response reveals a silent node
const WAITERS_PER_SLICE_S = 25; // a request waits a second longer for every so many places, or waits of its client
const UNKEPT_S = 290; // longest wait where a node keeps no places; Node's fetch gives up after 300
const KEEP_PLACE_S = 5; // so long a place in the queue stays for the next request
const TIMER_MS_MAX = 2 ** 31 - 1; // a longer timer fires at once
const OUTAGE_MS = 1_000; // a wait warns after failures for this long; an election is shorter
const KEYLESS_MS = 30_000; // how long writes go without a key after the key table was full
const IN_FLIGHT_MS = 1_000; // how long a release waits for an extension before it repeats it
const EXTENSION_GAP_MS = 20; // near the end of a maxLifetime, a third of the lease is next to nothing
const DENIALS_MAX = 3; // 401s after which no further access token is tried
const REPLACED_MAX = 8; // how often late copies of its own requests may end a wait
const ABANDONED_MS = 60_000; // how long a request that got no response may still lead to a grant
const ABANDONED_MAX = 256; // abandoned acquires that a client remembers
const UNDOS_MAX = 8; // of those, how many one refusal looks into
const UNDOS_IN_FLIGHT_MAX = 16; // of one client, apart from those that a call waits for
const UNDOS_QUEUED_MAX = 4_096;
const UNDO_WAIT_MS = 3_000; // how long it waits for their undos; less than a place in the queue stays
const UNDO_STALL_MS = 1_000; // an undo that takes longer is started again by the next call that needs it
const UNDO_PAUSE_MS = 500; // between background undos that fail; after one that succeeds, the pause grows
const UNDO_PAUSE_MS_MAX = 5_000;
const ROUND_OPEN_MS = 2 * UNDO_PAUSE_MS; // long enough for every pending undo to join a round
const CONNECT_MS_MAX = 12_000; // Node.js goes on connecting for 10 s or a little more, even for an aborted request
const LOOKUP_MS = 500; // after this, an extension or a release goes to the name's last address
const HOST_NAMES_MAX = 256; // last addresses that a process remembers
const UNRELEASED_MAX = 1_024; // ended leases without a confirmed release that a client remembers
const NEWER_STARTS_MAX = 8; // in an outage, so many newer calls for a job end a wait with skipOverdue in any case
const ATTEMPTS_MAX = 10;
const WEEK_MS = 7 * 24 * 3_600_000;
const FREE_SLOTS_MAX = 4_096; // idle slots for numbered requests, in one process
const BATCH_CHARS_MAX = 21_000; // at three bytes each, less than a node's limits of 64 KiB and 256 operations
const UNBATCHED_MS = 60_000; // how long an endpoint gets single requests after it has refused a batch
const BUSY_CALLS = 2; // with fewer in flight, as when a lock changes hands, a write has nobody to travel with
const NAME_CHARS_MAX = 255;
const RESOURCES_MAX = 64;
const MACHINE_CHARS_MAX = 128;
const USER_CHARS_MAX = 64;
const DESCRIPTION_CHARS_MAX = 200;
const LABEL_WARNINGS_MAX = 100; // in one process
const FAILURE_BYTES_MAX = 1_024;
const UNITS_MS = { h: 3_600_000, m: 60_000, s: 1_000, ms: 1 };

const UNREACHABLE = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT|ConnectionRefused)$/;
const TEMPORARY_LOOKUP_FAILURE = /^(EAI_AGAIN|ETIMEOUT|ESERVFAIL|EREFUSED|ECONNREFUSED)$/;
const UNTRUSTED = /SELF_SIGNED|UNABLE_TO_(GET_ISSUER|VERIFY_LEAF)|CERT_UNTRUSTED|CERT_SIGNATURE_FAILURE/;
const NO_HANDSHAKE =
  /CERT|CRL|(INVALID|UNKNOWN)_(CA|PURPOSE)|HANDSHAKE_FAILURE|PROTOCOL_VERSION|WRONG_VERSION|PACKET_LENGTH/;

/** Refusals by the lock table, which it stores under the idempotency key: no attempt did anything else. */
const TABLE_REFUSALS = new Set([
  ...["lock_not_found", "session_not_found", "not_found", "lock_held", "not_owner", "timeout_too_short"],
  ...["wait_timeout", "deadlock", "idempotency_conflict", "mode_conflict", "cooling_down"],
  ...["policy_refused", "already_done", "overdue", "attempts_exhausted", "job_paused"],
]);

/** Refusals that a grant to an abandoned acquire can cause. */
const BLOCKED = new Set(["lock_held", "wait_timeout", "mode_conflict", "deadlock", "attempts_exhausted"]);

// Allocating these would cost more than filling them.
const drawn = new Uint8Array(18);
const clocks = new Float64Array(2);
const clockBytes = new Uint8Array(clocks.buffer);

/**
 * Up to 18 random bytes, mixed with the clocks: Node.js keeps the state of its generator in the
 * process, so copies from one snapshot would draw the same bytes.
 */
function uniqueBytes(length) {
  crypto.getRandomValues(drawn);
  clocks[0] = performance.now();
  clocks[1] = Date.now();
  for (let at = 0; at < clockBytes.length; at++) drawn[at % length] ^= clockBytes[at];
  const bytes = [];
  for (let at = 0; at < length; at++) bytes.push(drawn[at]);
  return bytes;
}

const HEX = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, "0"));

/** Never the same twice; `crypto.randomUUID` is missing in pages that came over plain HTTP. */
const newId = () => uniqueBytes(12).reduce((text, byte) => text + HEX[byte], "");

const pathOf = (resource) => `/api/v1/locks/${encodeURIComponent(resource)}`;
const leasePath = ({ resource, token }) => `${pathOf(resource)}/${encodeURIComponent(token)}`;
const groupPath = (group) => `/api/v1/groups/${encodeURIComponent(group)}`;
const warn = (message) => console.warn(`gorilla: ${message}`);

// Errors. Their names are spelled out, because a minifier renames classes.

export class GorillaError extends Error {
  get name() {
    return "GorillaError";
  }
}

/** A definite answer, and it was no. `code` says why: lock_held, wait_timeout, deadlock, … */
export class Refused extends GorillaError {
  constructor(status, problem) {
    const { detail, holder, resource } = problem;
    const lock = resource === undefined ? "It" : `The lock ${resource}`;
    super(holder ? `${detail} ${lock} is held by ${holder.owner}, until ${holder.expireAt} UTC for now.` : detail);
    Object.assign(this, { status, code: problem.code, problem });
  }

  get name() {
    return "Refused";
  }
}

/** No node could do it. Nothing was done. */
export class Unavailable extends GorillaError {
  get name() {
    return "Unavailable";
  }
}

/** Nobody knows whether it was done. */
export class OutcomeUnknown extends GorillaError {
  get name() {
    return "OutcomeUnknown";
  }
}

/** What was held is held no more: stop. */
export class LockLost extends GorillaError {
  constructor(lock, why) {
    super(`the lock ${lock.resource} (fencing token ${lock.fencingToken}) is lost: ${why}`);
    Object.assign(this, { resource: lock.resource, fencingToken: lock.fencingToken });
  }

  get name() {
    return "LockLost";
  }
}

/** The refusal behind an error, even if an earlier attempt has left the outcome unknown. */
const refusalIn = (error) => [error, error?.cause].find((one) => one instanceof Refused);

const isTableRefusal = ({ code, problem }) => TABLE_REFUSALS.has(code) || (code === "forbidden" && !!problem.policy);

const rejectsField = (refusal, name) => refusal?.problem.errors?.some(({ field }) => field === name) ?? false;

/** Older nodes reject a job's option like a misspelt field: name the cause, as a node in an upgrade does. */
function explainUnknownJobOption(refusal) {
  const isUnknown = (name) =>
    refusal.problem.errors?.some(({ field, message }) => field === name && message === "is not a known field");
  const name = Object.keys(SCHEDULE_OPTIONS).find(isUnknown);
  if (!name) return refusal;
  const [what, release] = name === "schedule" ? ["schedules", "0.4"] : [`the option ${name}`, "0.5"];
  const remedy = `Upgrade all nodes to ${release} or later, and finalise the upgrade.`;
  const detail = `This node does not support ${what}. ${remedy}`;
  return new Refused(409, { status: 409, code: "upgrade_unfinished", detail });
}

const unknownOutcome = (cause) =>
  new OutcomeUnknown(`an earlier attempt got no response, and may have taken effect; then: ${cause.message}`, {
    cause,
  });

// Time

/** A moment. `performance.now()` may stand still while a machine sleeps, `Date` may be set. */
class Moment {
  #ticks = performance.now();
  #date = Date.now();
  get ago() {
    return Math.max(performance.now() - this.#ticks, Date.now() - this.#date);
  }
}

const pause = (ms, signal) =>
  new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", end);
      resolve();
    };
    const timer = setTimeout(end, Math.min(Math.max(0, ms), TIMER_MS_MAX));
    signal?.addEventListener("abort", end);
    if (signal?.aborted) end();
  });

/**
 * Return whether `promise` was fulfilled in time. Every wait for another call's promise needs this:
 * Cloudflare Workers drop the background work of a call that has ended, and its promises hang or reject.
 */
async function waitAtMost(ms, promise, signal) {
  if (!promise) return true;
  const done = new AbortController();
  const stop = () => done.abort();
  signal?.addEventListener("abort", stop);
  if (signal?.aborted) stop();
  try {
    return await Promise.race([promise.then(() => true), pause(ms, done.signal).then(() => false)]);
  } catch {
    return false;
  } finally {
    signal?.removeEventListener("abort", stop);
    stop();
  }
}

/** A pause that does not keep the process alive. */
const idle = (ms) => new Promise((resolve) => setTimeout(resolve, ms).unref?.());

/** The connections that Node.js is still making, oldest first: their `origin`, and when they `began`. */
const connecting = [];

const originOf = (connectParams) => `${connectParams?.protocol}//${connectParams?.host}`;

function noteConnectStart({ connectParams }) {
  while (connecting[0]?.began.ago > CONNECT_MS_MAX) connecting.shift();
  connecting.push({ origin: originOf(connectParams), began: new Moment() });
}

function noteConnectEnd({ connectParams }) {
  const at = connecting.findIndex(({ origin }) => origin === originOf(connectParams));
  if (at >= 0) connecting.splice(at, 1);
}

/** The background tries of all clients that began at about the same time. */
class Round {
  began = new Moment();
  #tries = 0;
  #origins = new Set();
  #latestEnd = this.began;

  get isRunning() {
    return this.#tries > 0 && this.began.ago < ROUND_OPEN_MS + DEADLINE_MS; // or it was dropped
  }

  /** Whether a connection that it may have begun is pending. Node.js also connects again just after an abort. */
  get isConnecting() {
    const isItsOwn = ({ origin, began }) =>
      this.#origins.has(origin) && began.ago > this.#latestEnd.ago - UNDO_PAUSE_MS;
    return connecting.some((connection) => isItsOwn(connection) && connection.began.ago < CONNECT_MS_MAX);
  }

  async run(endpoints, action) {
    for (const endpoint of endpoints) this.#origins.add(new URL(endpoint).origin);
    this.#tries++;
    try {
      return await action();
    } finally {
      this.#tries--;
      this.#latestEnd = new Moment();
    }
  }
}

let round = new Round();

/**
 * Run `action` in a round, which begins only when the last has ended. A request or a pending
 * connection keeps the process alive, so tries that overlap for ever would keep it from exiting.
 */
async function tryInBackground(endpoints, action) {
  while (round.isRunning ? round.began.ago > ROUND_OPEN_MS : round.isConnecting) await idle(UNDO_PAUSE_MS);
  if (!round.isRunning) round = new Round();
  return await round.run(endpoints, action);
}

/**
 * Runs a few undos at a time, because each needs a connection. Only a response starts the next undo:
 * in an outage, working through the queue would keep the process from exiting.
 */
class UndoQueue {
  #queued = [];
  #inFlight = new Set(); // when each undo began

  /** `undo` resolves to whether the cluster has responded. So does this, and to false if `undo` is not run. */
  run(undo) {
    return new Promise((settle) => {
      if (this.#queued.length < UNDOS_QUEUED_MAX) this.#queued.push({ undo, settle });
      else settle(false);
      this.#fill();
    });
  }

  #fill() {
    for (const began of this.#inFlight) {
      if (began.ago > UNDO_STALL_MS + DEADLINE_MS) this.#inFlight.delete(began); // the runtime has dropped it
    }
    while (this.#queued.length && this.#inFlight.size < UNDOS_IN_FLIGHT_MAX) this.#start(this.#queued.shift());
  }

  async #start({ undo, settle }) {
    const began = new Moment();
    this.#inFlight.add(began);
    const hasResponse = await undo();
    this.#inFlight.delete(began);
    if (hasResponse) this.#fill();
    else if (!this.#inFlight.size) for (const skipped of this.#queued.splice(0)) skipped.settle(false);
    settle(hasResponse);
  }
}

/** Return a function that gives the milliseconds that are left of `ms`, but always enough for an attempt. */
function countdown(ms) {
  const began = new Moment();
  return () => Math.max(Math.min(ms, ATTEMPT_MS_MIN), ms - began.ago);
}

// JSON

const isObject = (value) => Object.prototype.toString.call(value) === "[object Object]";

function parsed(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** Copy a value through JSON. Throws TypeError where `JSON.stringify` would silently change it. */
function jsonCopy(argument, value) {
  function check(key, converted) {
    const original = this[key];
    const isLeftOut = original === undefined && key !== "" && !Array.isArray(this);
    if (isLeftOut || original === null || (isJson(converted) && !ArrayBuffer.isView(original))) return converted;
    const isPrimitive = typeof original === "number" || original === undefined;
    const what = isPrimitive ? original : `this ${original.constructor?.name ?? "value"}`;
    const remedy = typeof original === "bigint" ? "; convert it to a string" : "";
    throw new TypeError(`${argument}: must be a JSON value, but ${what}${key && ` at "${key}"`} is not${remedy}`);
  }
  return JSON.parse(JSON.stringify(value, check));
}

function isJson(value) {
  if (!isObject(value)) {
    return ["string", "boolean"].includes(typeof value) || Number.isFinite(value) || Array.isArray(value);
  }
  // An instance that has only private fields would become {}.
  const isPlain = !Object.getPrototypeOf(Object.getPrototypeOf(value) ?? Object.prototype);
  return isPlain || Object.keys(value).length > 0;
}

/** Parse JSON; an integer that a Number would round becomes a BigInt. */
function parseExactly(text) {
  const marker = newId();
  const marked = text.replace(/"(?:[^"\\]|\\.)*"|-?\d[\d.eE+-]*/g, (token) =>
    /^-?\d{16,}$/.test(token) && String(Number(token)) !== token ? `{"${marker}":"${token}"}` : token,
  );
  return JSON.parse(marked, (_, value) => (value?.[marker] ? BigInt(value[marker]) : value));
}

// Arguments

const isString = (value) => typeof value === "string";
const isFunction = (value) => typeof value === "function";
const isDate = (value) => Object.prototype.toString.call(value) === "[object Date]" && !Number.isNaN(value.getTime());
const isName = (value) => isString(value) && /^\P{Cc}+$/u.test(value) && [...value].length <= NAME_CHARS_MAX;
const isSameName = (one, other) => isString(one) && one.normalize() === other.normalize();

/** Numbers may come as strings, as from a variable of the environment. */
const numberOf = (value) => (typeof value === "number" || (isString(value) && value.trim()) ? Number(value) : NaN);

/** Each rule is a test, and what the error says that the value must be. */
const NAME = [isName, `a string of 1 to ${NAME_CHARS_MAX} characters, without control characters`];
const STRING = [isString, "a string"];
const BOOLEAN = [(value) => typeof value === "boolean", "true or false"];
const SECONDS = [(value) => numberOf(value) >= 0, "0 or more seconds"];
const LENGTH = [(value) => numberOf(value) > 0, "more than 0 seconds"];
const MILLISECONDS = [(value) => numberOf(value) >= 0, "0 or more milliseconds"];
const SIGNAL = [(value) => isFunction(value.addEventListener), "an AbortSignal"];
const STRING_OR_FUNCTION = [
  (value) => isString(value) || isFunction(value),
  "a string, or a function that returns one",
];
const FINITE_LENGTH = [(value) => numberOf(value) > 0 && numberOf(value) < Infinity, "more than 0 seconds, and finite"];
const ANYTHING = [() => true];

const CLIENT_OPTIONS = { name: STRING, slice: LENGTH, token: STRING_OR_FUNCTION, tokenFile: STRING };
const ANY_LOCK_OPTIONS = {
  timeout: FINITE_LENGTH,
  wait: SECONDS,
  maxLifetime: LENGTH,
  signal: SIGNAL,
  owner: NAME,
  reuse: BOOLEAN,
  mode: [(value) => value === "exclusive" || value === "shared", '"exclusive" or "shared"'],
  limit: [(value) => Number.isInteger(numberOf(value)) && numberOf(value) > 0, "an integer, 1 or more"],
  metadata: ANYTHING,
  reason: STRING,
  session: NAME,
  keepPlace: SECONDS,
};
/** The options of a job. The third item converts a value for the request; undefined leaves the field out. */
const SCHEDULE_OPTIONS = {
  schedule: [isName, 'a cron expression, such as "0 22 * * *"'],
  timeZone: [isName, 'the name of a time zone, such as "Europe/Berlin"'],
  grace: [...FINITE_LENGTH, Number],
  startedAt: [isDate, "a valid Date", (date) => date.toISOString()],
  skipOverdue: [...BOOLEAN, (value) => value || undefined], // nodes before 0.5 reject the field
  attempts: [
    (value) => Number.isInteger(numberOf(value)) && value >= 1 && value <= ATTEMPTS_MAX,
    `an integer from 1 to ${ATTEMPTS_MAX}`,
    Number,
  ],
};
const RUN_OPTIONS = { onceFor: NAME, description: STRING, failureMessage: BOOLEAN };
const LOCK_OPTIONS = { ...ANY_LOCK_OPTIONS, ...RUN_OPTIONS, ...SCHEDULE_OPTIONS };
const ASK_OPTIONS = {
  body: [isFunction, "a function that returns the body"],
  key: STRING_OR_FUNCTION,
  signal: SIGNAL,
  deadline: MILLISECONDS,
  attempt: MILLISECONDS,
  patience: MILLISECONDS,
};

/** The key of options that only this file passes to `ask`. */
const INTERNAL = Symbol("internal");

function check(argument, value, [isValid, expected]) {
  if (!isValid(value)) throw new TypeError(`${argument}: must be ${expected}`);
  return value;
}

/** Check options by their rules; return those that are neither undefined nor null. */
function optionsOf(options, rules) {
  check("options", options ?? {}, [isObject, "an object"]);
  const given = Object.entries(options ?? {}).filter(([, value]) => value !== undefined && value !== null);
  for (const [name, value] of given) {
    if (!Object.hasOwn(rules, name)) {
      throw new TypeError(`${name}: is no option; there are ${Object.keys(rules).join(", ")}`);
    }
    check(name, value, rules[name]);
  }
  return Object.fromEntries(given);
}

/** Return the options and the work from the last arguments of a call; the options may be left out. */
function optionsAndWork(rest) {
  const [options, work] = isFunction(rest[0]) && rest[1] === undefined ? [undefined, rest[0]] : rest;
  check("work", work, [isFunction, "a function, and the last argument"]);
  if (/GeneratorFunction$/.test(work[Symbol.toStringTag])) {
    throw new TypeError(
      "work: a generator function would run only after the release; pass a function that iterates over the generator",
    );
  }
  return [options, work];
}

function resourceOf(value) {
  const isId = Number.isSafeInteger(value) || typeof value === "bigint";
  const name = check("resource", isId ? String(value) : value, NAME);
  if (name === "." || name === "..") throw new TypeError(`resource: fetch can't send "${name}" in a path`);
  if (/\p{Cs}/u.test(name)) throw new TypeError("resource: must not have half of a surrogate pair");
  return name;
}

function resourcesOf(values) {
  if (!Array.isArray(values) || values.length < 1 || values.length > RESOURCES_MAX) {
    throw new TypeError(`resources: must be an array of 1 to ${RESOURCES_MAX} names`);
  }
  const names = Array.from(values, resourceOf);
  if (new Set(names.map((name) => name.normalize())).size < names.length) {
    throw new TypeError("resources: must name each lock once");
  }
  return names;
}

const warnedDurations = new Set();

/** Other lock libraries take milliseconds. Whole half hours, up to a day, are probably meant as seconds. */
function warnOfMilliseconds(options) {
  for (const name of ["timeout", "wait", "maxLifetime"]) {
    const seconds = Number(options[name]);
    const isDeliberate = seconds % 1_800 === 0 && seconds <= 86_400;
    if (seconds % 1_000 !== 0 || isDeliberate || warnedDurations.has(name)) continue;
    warnedDurations.add(name);
    const hours = (seconds / 3_600).toFixed(1);
    warn(`${name}: ${seconds} is ${hours} hours, because times are seconds; did you mean ${seconds / 1_000}?`);
  }
}

// Failure texts

/** Whether a part of a URL looks like a generated key. */
function isRandom(text) {
  if (text.length < 16 || /^(?:[a-z_-]+|[0-9_-]+)$/.test(text)) return false;
  // In Base64, punctuation may interrupt every long run.
  const isMixed = [/[a-z]/, /[A-Z]/, /[0-9]/].every((kind) => kind.test(text));
  return isMixed || /[0-9a-f]{8}(?:-[0-9a-f]{4}){3}|[a-z0-9]{16}/i.test(text);
}

/** Return the end of a text, printable and without the secrets that Gorilla can recognise. Nodes do the same. */
function cleanFailureText(text, bytesMax = FAILURE_BYTES_MAX) {
  const maskPassword = (url) => {
    const [colon, at] = [url.indexOf(":", 1), url.lastIndexOf("@")];
    return colon > 0 && colon < at ? `${url.slice(0, colon)}:***${url.slice(at)}` : url;
  };
  const maskRandomValue = (field, name, value) => (isRandom(value) ? `${name}***` : field);
  const clean = text
    // biome-ignore lint/suspicious/noControlCharactersInRegex: these are a terminal's escape sequences
    .replace(/(?:\x1b\[|\x9b)[0-?]*[ -/]*[@-~]?|\x1b[\]PX^_][^\x07\x1b\n]*\x07?|\x1b[ -/]*[0-~]/g, "")
    .replace(/\r+\n?|[\u2028\u2029]/g, "\n")
    .replace(/(?![\t\n])[\p{Cc}\p{Cs}\u202a-\u202e\u2066-\u2069]/gu, "\ufffd")
    .replace(/:\\?\/\\?\/\S+/g, maskPassword)
    .replace(/\/api\/v1\/\S+/g, (path) => path.replace(/\/[\w-]{24}(?![\w-])/g, "/***"))
    .replace(/([?&;]\w*(?:password|passwd|pwd|secret|token)=)[^\s&]+/gi, "$1***")
    .replace(/(authorization[\\"']* *[:=] *[\\"']*bearer +)[^\s\\"']+/gi, "$1***")
    .replace(/(GORILLA_(?:TOKEN|LOCK_TOKEN|SESSION)[\\"']* *[:=] *[\\"']*)[^\s\\"']{16,}/g, "$1***")
    .replace(/(GORILLA_(?:TOKEN|LOCK_TOKEN|SESSION)=)\S+|(gorilla_)[\w-]{20,}/g, "$1$2***")
    .replace(/([?&;][\w.%[\]-]*=|\?)([^\s&;?"'<>\\=][^\s&;?"'<>\\]*)/g, maskRandomValue);
  const bytes = new TextEncoder().encode(clean.trimEnd()).slice(-bytesMax);
  const start = bytes.findIndex((byte) => byte >> 6 !== 0b10); // not in the middle of a character
  return new TextDecoder().decode(bytes.slice(start < 0 ? bytes.length : start)).replace(/^\n+/, "");
}

/** The failure text for what the work has thrown: its type, and maybe its message. */
function describeError(error, withMessage) {
  try {
    // A subclass that sets no name inherits "Error".
    const name = [error?.name, error?.constructor?.name].find((one) => isName(one) && one !== "Error") ?? "Error";
    const room = FAILURE_BYTES_MAX - new TextEncoder().encode(`${name}: `).length;
    const message = withMessage && cleanFailureText(String(error?.message ?? error), room);
    return message ? `${name}: ${message}` : name;
  } catch {
    return "Error"; // anything can be thrown, and must not prevent the release
  }
}

// Schedules and labels

/** The fields and headers that state a schedule. They are made once, so that a wait keeps its due time. */
async function scheduleRequest(options) {
  const given = Object.keys(SCHEDULE_OPTIONS).filter((name) => name in options);
  if (!given.length) return {};
  if (!("schedule" in options)) throw new TypeError(`${given[0]}: needs the option schedule`);
  if ("onceFor" in options) throw new TypeError("schedule: can't be combined with a label; the due time is the label");
  const convert = (name) => (SCHEDULE_OPTIONS[name][2] ?? String)(options[name]);
  const fields = Object.fromEntries(given.map((name) => [name, convert(name)]));
  const headers = fields.startedAt ? { "Gorilla-Start": "explicit" } : {};
  fields.startedAt ??= new Date().toISOString();
  // Nodes before 0.5 don't know the prefix.
  const prefixed = /^\s*(?:CRON_)?TZ=(?<timeZone>\S+)\s+(?<schedule>\S.*)$/.exec(fields.schedule);
  Object.assign(fields, prefixed?.groups);
  if (!fields.timeZone) {
    const startedAt = new Date(fields.startedAt);
    fields.timeZone = await machineTimeZone(startedAt);
    headers["Gorilla-Utc-Offset"] = machineOffset(startedAt);
  }
  return { ...fields, headers };
}

/** The headers that say where a job's start comes from, and what the job does. Nodes before 0.6 ignore them. */
async function provenanceHeaders(description) {
  // A page sends no header unasked, because a proxy's list of headers for CORS would lack it.
  const os = globalThis.document ? undefined : await nodeModule("node:os").catch(() => undefined);
  const headers = {
    "Gorilla-Machine": os && encodeLine(machineName(os), MACHINE_CHARS_MAX),
    "Gorilla-User": os && encodeLine(userName(os), USER_CHARS_MAX),
    // A proxy may drop an empty header, so a space stands for the empty text.
    "Gorilla-Description": description !== undefined && (encodeLine(description, DESCRIPTION_CHARS_MAX) || "%20"),
  };
  return Object.fromEntries(Object.entries(headers).filter(([, value]) => value));
}

/** The start of a text as one percent-encoded line. `encodeURIComponent` would throw for a lone surrogate. */
function encodeLine(text, charsMax) {
  const line = [...text.trim().replace(/\s+/g, " ")].slice(0, charsMax).join("");
  return encodeURIComponent(line.replace(/\p{Surrogate}/gu, "\ufffd"));
}

/** The offset from UTC that `Date` uses at a moment, like +05:30. */
function machineOffset(date) {
  const east = -Math.round(date.getTimezoneOffset());
  const parts = [Math.floor(Math.abs(east) / 60), Math.abs(east) % 60];
  return (east < 0 ? "-" : "+") + parts.map((part) => String(part).padStart(2, "0")).join(":");
}

/** Whether a zone has the offsets of `Date`, in each week of the year from `start`. */
function hasMachineOffsets(timeZone, start) {
  try {
    const { format } = new Intl.DateTimeFormat("en-US", { timeZone, timeZoneName: "longOffset" });
    const dates = Array.from({ length: 53 }, (_, week) => new Date(start.getTime() + week * WEEK_MS));
    return dates.every((date) => (format(date).match(/GMT(.+)/)?.[1] ?? "+00:00") === machineOffset(date));
  } catch {
    return false; // no such zone
  }
}

/** Name the zone by which `Date`, and so the program's scheduler, tells the time. Intl's name may be a guess. */
async function machineTimeZone(start) {
  const setting = variable("TZ")?.replace(/^:/, "");
  const named = setting?.startsWith("/") ? await zoneOfFile(setting) : zoneOfIntl(setting);
  if (named) {
    const hours = start.getTimezoneOffset() / 60; // POSIX inverts the sign, as this method does
    const fixed = hours ? `Etc/GMT${hours > 0 ? "+" : ""}${hours}` : "UTC";
    const fits = (name) => hasMachineOffsets(name, start);
    const found = [named, fixed].find(fits) ?? Intl.supportedValuesOf?.("timeZone").find(fits);
    if (found) return found;
  }
  throw new TypeError(
    "timeZone: this machine's time zone is unknown; pass the scheduler's zone, such as \"Europe/Berlin\", or set TZ",
  );
}

/** For a TZ that is no IANA name, Intl reports nothing, Etc/Unknown, or an offset such as GMT+03:00. */
function zoneOfIntl(setting) {
  const name = globalThis.Intl?.DateTimeFormat().resolvedOptions().timeZone;
  // A TZ with rules for summer time is reported as UTC.
  return name === "Etc/Unknown" || name?.includes(":") || setting?.includes(",") ? undefined : name;
}

async function zoneOfFile(path) {
  try {
    return (await nodeModule("node:fs")).realpathSync(path).replace(/^.*\/zoneinfo[^/]*\/(posix\/|right\/)?/, "");
  } catch {
    return undefined;
  }
}

const SAME_EVERY_TIME = "so the work runs only once, ever";

/** Labels that are valid, but hardly what was meant. */
const LABEL_MISTAKES = [
  [
    // Few digits, so that the commit 123456d is no length of time.
    /^([1-9]\d{0,2} ?([smhdw]|(sec|second|min|minute|hour|day|week|month)s?))+$/i,
    `is a length of time, but a label is only text, ${SAME_EVERY_TIME}; use the option schedule`,
  ],
  [
    /^@?(hour|dai|night|week|month|year)ly$|^(?=.*\*)([\d*][\d*,/-]* +){2}\S+( +\S+){2,3}$/i,
    `looks like a schedule, but a label is only text, ${SAME_EVERY_TIME}; pass { schedule } in its place`,
  ],
  [
    /\$[({]|(?<!\w)\$[A-Za-z_]|`.+`|\{\{|%Y/,
    `has a placeholder that was not expanded, ${SAME_EVERY_TIME}; pass its value`,
  ],
  [
    // Persian and emoji need the joiners.
    /^ | $|(?! |\u200c|\u200d)[\p{Z}\p{Cf}]/u,
    "has an invisible character, or white space at an end, so it differs from the label that it looks like",
  ],
];
const warnedLabels = new Set();

function warnOfLabelMistake(label) {
  const mistake = LABEL_MISTAKES.find(([pattern]) => pattern.test(label));
  if (!mistake || warnedLabels.has(label) || warnedLabels.size >= LABEL_WARNINGS_MAX) return;
  warnedLabels.add(label);
  const shown = label.replace(/[^ -~]/gu, (character) => `\\u{${character.codePointAt(0).toString(16)}}`);
  warn(`the label "${shown}" ${mistake[1]}`);
}

// The environment

/** A variable of the environment; undefined if it is empty, or if there is no environment. */
function variable(name) {
  try {
    return globalThis.process?.env?.[name]?.trim() || undefined;
  } catch {
    return undefined; // a runtime may deny access
  }
}

/** A module of Node.js, or undefined. A static import would break browsers and bundlers. */
async function nodeModule(name) {
  if (!globalThis.process?.versions?.node) return undefined;
  return globalThis.process.getBuiltinModule?.(name) ?? import(/* webpackIgnore: true */ /* @vite-ignore */ name);
}

async function processName() {
  try {
    return `js/${(await nodeModule("node:os")).hostname()}:${globalThis.process.pid}`;
  } catch {
    return "js"; // a browser
  }
}

/** Read for each start, because a clone of this process has another host name. */
function machineName(os) {
  try {
    return variable("GORILLA_MACHINE") ?? os.hostname();
  } catch {
    return ""; // a runtime may deny access
  }
}

function userName(os) {
  try {
    return os.userInfo().username;
  } catch (error) {
    const hasNoName = error?.info?.code === "ENOENT"; // as in some containers
    return hasNoName ? `uid-${globalThis.process.geteuid?.()}` : "";
  }
}

/** The milliseconds in a variable such as `30`, `500ms` or `1m30s`. */
function variableMs(name) {
  const text = variable(name);
  if (text === undefined) return undefined;
  const parts = /^([\d.]+(h|ms|m|s|$) *)+$/.test(text) ? [...text.matchAll(/([\d.]+)([a-z]*)/g)] : [];
  const total = parts.reduce((sum, [, number, unit]) => sum + number * UNITS_MS[unit || "s"], 0);
  if (total > 0) return total;
  warn(`${name} is ignored: write it like 30, 90s or 1m30s`);
  return undefined;
}

function parsedUrl(text, base) {
  try {
    return new URL(text, base);
  } catch {
    return undefined;
  }
}

function endpointsOf(given) {
  const page = globalThis.location?.href;
  const source = given === undefined ? ["GORILLA_ENDPOINTS", "GORILLA_ENDPOINT"].find(variable) : undefined;
  const fallback = source ? variable(source) : page ? "" : ENDPOINT_DEFAULT;
  const texts = [given === undefined ? fallback : given].flat().map((one) => (one instanceof URL ? one.href : one));
  const invalid = (why) => new TypeError(`${source ?? "endpoints"}: ${why}`);
  if (!texts.length || !texts.every(isString)) throw invalid("must be a URL, or an array of URLs");
  const urls = texts.flatMap((text) => text.replace(/^[\s,;]+|[\s,;]+$/g, "").split(/[\s,;]+(?=https?:\/\/)/i));
  const roots = urls.map((text) => {
    // Checked first, so that no error shows a password.
    if (/^[^/]*(\/\/[^/]*)?@|[?#]/.test(text)) throw invalid("a URL must have no user, query or fragment");
    if (/^https?:\/\/[^/]*[\s,;]/i.test(text)) throw invalid("begin each URL of a list with http:// or https://");
    const isRelative = page !== undefined && /^($|[/.])/.test(text);
    const url = isRelative || /^https?:\/\//i.test(text) ? parsedUrl(text || "/", page) : undefined;
    if (!url) throw invalid(`"${text.replace(/.*@/, "…@")}" must be a URL like ${ENDPOINT_DEFAULT}`);
    return url.origin + url.pathname.replace(/\/+api\/v1(\/.*)?$/, "").replace(/\/+$/, "");
  });
  return [...new Set(roots)];
}

/** An access token without what people copy with it: white space, quotes, the word Bearer. */
function tokenOf(text, argument = "token") {
  const unquoted = isString(text ?? "") ? (text ?? "").trim().replace(/^(["'])(.+)\1$/, "$2") : undefined;
  const token = unquoted?.trim().replace(/^(Authorization: *)?Bearer +/i, "");
  // The error of fetch would show the token.
  return check(argument, token, [(one) => isString(one) && /^[!-~]*$/.test(one), "a string of one word"]);
}

/** Return a function that gives the present access token, or an empty string. */
function tokenSource({ token, tokenFile }) {
  if (token !== undefined && tokenFile !== undefined) throw new TypeError("tokenFile: is of no use with token");
  if (tokenFile !== undefined) return fileTokenSource(tokenFile);
  const name = ["GORILLA_TOKEN", "GORILLA_TOKEN_FILE", "GORILLA_ID_TOKEN"].find(variable);
  if (token === undefined && name === "GORILLA_TOKEN_FILE") return fileTokenSource(variable(name));
  const fixed = token ?? (name && tokenOf(variable(name), name));
  const present = () => tokenOf(isFunction(token) ? token() : fixed);
  present();
  return present;
}

/** The file is read for each request, because Kubernetes and others replace it. */
function fileTokenSource(path) {
  let token;
  return async () => {
    try {
      const file = path.replace(/^~(?=\/)/, () => variable("HOME") ?? "~");
      const found = tokenOf((await nodeModule("node:fs")).readFileSync(file, "utf8"), "its content");
      token = check("its content", found, [Boolean, "a token"]);
    } catch (error) {
      // The token that was read before may still be valid. The path is not shown: it may be a token by mistake.
      if (token === undefined) warn(`requests go without a token: can't read the token file (${error.code ?? error})`);
      token ??= "";
    }
    return token;
  };
}

/** The header by which a wait names the holds of each `gorilla run` around this program. */
function outerHoldsHeader() {
  const holds = parsed(variable("GORILLA_OUTER_HOLDS"));
  const items = (Array.isArray(holds) ? holds.slice(-64) : [])
    .map((hold) => `${encodeURIComponent(hold?.resource)};${hold?.fencingToken};${hold?.grantedAt}`)
    .filter((item) => /;\d+;[\dT:-]{19}$/.test(item));
  while (items.join().length > 3_072) items.shift();
  return items.length ? { "Gorilla-Outer-Holds": items.join() } : {};
}

// Connections

/** Where the fetch of Node.js finds its dispatcher, by release. */
const GLOBAL_DISPATCHERS = [1, 2].map((version) => Symbol.for(`undici.globalDispatcher.${version}`));

const globalDispatcher = () => globalThis[GLOBAL_DISPATCHERS[1]] ?? globalThis[GLOBAL_DISPATCHERS[0]];

/** A private field of a plain Agent. Other dispatchers may do anything with theirs. */
function fieldOfAgent(agent, name) {
  if (agent?.constructor?.name !== "Agent") return undefined;
  return agent[Object.getOwnPropertySymbols(agent).find((key) => key.description === name)];
}

/** The dispatcher's pools of connections, by origin. Only a plain Agent is sure to replace one that is missing. */
function poolsOf(agent) {
  const pools = fieldOfAgent(agent, "clients");
  return pools instanceof Map ? pools : undefined;
}

/**
 * Stop using the pooled connections to these endpoints: after a timeout, a firewall may have forgotten
 * all of them. Requests in flight go on. fetch has no option for that, and a dispatcher of our own
 * could bypass the program's proxy or certificates.
 */
function dropPools(endpoints) {
  const origins = endpoints.map((endpoint) => new URL(endpoint).origin);
  for (const pools of GLOBAL_DISPATCHERS.map((key) => poolsOf(globalThis[key]))) {
    for (const [key, pool] of pools ?? []) {
      if (!origins.includes(parsedUrl(key)?.origin)) continue;
      pools.delete(key);
      pool?.dispatcher?.removeAllListeners?.("disconnect"); // undici 7 would count them against the next pool
    }
  }
}

/** The options of the global dispatcher, if a copy with them would connect just as `fetch` does. */
function copyableAgentOptions() {
  const agent = globalDispatcher();
  const options = fieldOfAgent(agent, "options");
  const connectsItself = fieldOfAgent(agent, "factory")?.name === "defaultFactory" && !isFunction(options?.connect);
  return connectsItself && !isFetchWrapped() ? options : undefined;
}

/** The host names of all clients, by origin. */
const hostNames = new Map();

/** The host name of an endpoint, and its last addresses. */
class HostName {
  #name;
  #addresses = []; // that of the latest connection, or those that a lookup has returned since
  #lookedUp; // when the latest lookup succeeded
  #isInDoubt = false; // an attempt got no response, and no lookup has succeeded since
  #lookup; // the only one in flight: when it `began`, and the promise `isUnanswered`

  constructor(name) {
    this.#name = name;
  }

  /** Return undefined for an IP address. */
  static of(endpoint) {
    const { origin, hostname } = new URL(endpoint);
    if (/^[\d.]+$|^\[/.test(hostname)) return undefined;
    if (!hostNames.has(origin)) hostNames.set(origin, new HostName(hostname));
    if (hostNames.size > HOST_NAMES_MAX) hostNames.delete(hostNames.keys().next().value);
    return hostNames.get(origin);
  }

  static noteConnection({ connectParams, socket }) {
    const hostName = hostNames.get(originOf(connectParams));
    // Soon after a lookup, a connection may still go to an address that the lookup has replaced.
    const hasFreshLookup = hostName?.#lookedUp?.ago < CONNECT_MS_MAX;
    if (!hostName || (hasFreshLookup && !hostName.#addresses.includes(socket?.remoteAddress))) return;
    hostName.#addresses = [socket?.remoteAddress].filter(isString);
  }

  noteFailure(cause) {
    this.#isInDoubt = true;
    if (cause?.code === "ENOTFOUND") this.#addresses = [];
  }

  get mayNeedLastAddress() {
    return this.#isInDoubt && this.#addresses.length > 0;
  }

  /**
   * If a lookup fails temporarily, or takes longer than `ms`, return a dispatcher for one request to
   * the last addresses. It pools nothing, because another cluster may have those addresses now.
   */
  async fallbackDispatcher(ms, signal) {
    const options = copyableAgentOptions();
    if (!options) return undefined;
    this.#lookup ??= { began: new Moment(), isUnanswered: this.#lookUp(options.connect ?? {}) };
    const { began, isUnanswered } = this.#lookup;
    const isInTime = await waitAtMost(ms - began.ago, isUnanswered, signal);
    if ((isInTime && !(await isUnanswered)) || !this.mayNeedLastAddress) return undefined;
    const known = this.#addresses.map((address) => ({ address, family: address.includes(":") ? 6 : 4 }));
    const lookup = (_name, { all }, respond) =>
      queueMicrotask(() => (all ? respond(null, known) : respond(null, known[0].address, known[0].family)));
    return new (globalDispatcher().constructor)({ ...options, pipelining: 0, connect: { ...options.connect, lookup } });
  }

  /** Resolve to whether the resolver has failed temporarily. */
  async #lookUp({ lookup, family }) {
    const query = (dns) =>
      new Promise((resolve) => (lookup ?? dns.lookup)(this.#name, { all: true, family }, (...all) => resolve(all)));
    const [error, found] = await nodeModule("node:dns")
      .then(query)
      .catch((thrown) => [thrown]);
    this.#lookup = undefined;
    if (error) this.noteFailure(error);
    else this.#noteLookup(found);
    return TEMPORARY_LOOKUP_FAILURE.test(error?.code);
  }

  /** A result that is too late for its own request serves the next, because the name may have moved. */
  #noteLookup(found) {
    // A program's own lookup may ignore the option `all`.
    const addresses = [found].flat().map((one) => one?.address ?? one);
    const stillListed = this.#addresses.filter((address) => addresses.includes(address));
    this.#addresses = [...new Set([...stillListed, ...addresses.filter(isString)])];
    this.#lookedUp = new Moment();
    this.#isInDoubt = false;
  }
}

// Idempotency keys

/** Slots that no request uses, the most recently freed last. Shared, so that short-lived clients reuse them too. */
const freeSlots = [];

/** URL-safe random characters; `length` is a multiple of 4. */
function randomText(length) {
  return btoa(String.fromCharCode(...uniqueBytes((length / 4) * 3)))
    .replaceAll("+", "-")
    .replaceAll("/", "_");
}

/**
 * The key of one request: a number in a slot. The cluster retains only the response to a slot's
 * highest number, so the slot must serve no other request while this one may be repeated.
 */
class NumberedKey {
  #prefix;
  #slot;
  #text;

  /** Where reuse is off, `instance` tells the cluster which requests are the same holder's. */
  constructor(instance) {
    this.#prefix = instance ? `instance=${instance};` : "";
  }

  get text() {
    this.#slot ??= freeSlots.pop() ?? NumberedKey.#newSlot();
    // The random part keeps apart the keys of a process and of its clone, which have the same slots.
    this.#text ??= `${this.#prefix}${randomText(12)};slot=${this.#slot.id};seq=${++this.#slot.number}`;
    return this.#text;
  }

  static #newSlot() {
    return { id: randomText(24), number: 0 };
  }

  /** Take the next number, after which the cluster executes no late copy of an earlier one. */
  advance() {
    this.#text = undefined;
  }

  /** Leave a slot that the cluster has refused. The free ones may be no better. */
  replaceSlot() {
    [this.#slot, this.#text] = [NumberedKey.#newSlot(), undefined];
  }

  dropSlot() {
    [this.#slot, this.#text] = [undefined, undefined];
  }

  freeSlot() {
    if (this.#slot && freeSlots.length < FREE_SLOTS_MAX) freeSlots.push(this.#slot);
    this.dropSlot();
  }
}

/** The idempotency key of a call's next attempt, if it has one. */
function keyOf({ attempts, key, numbered, isKeyPerAttempt }) {
  if (isKeyPerAttempt) numbered.advance();
  if (key) return String(isFunction(key) ? key() : key);
  return attempts.isKeyless ? undefined : numbered?.text;
}

function headersOf({ body, key, token }, given) {
  const headers = new Headers(given);
  if (body) headers.set("Content-Type", "application/json");
  if (key !== undefined) headers.set("Idempotency-Key", key);
  if (token) headers.set("Authorization", `Bearer ${token}`);
  return headers;
}

// Responses

/** What the attempts of one request have shown. It outlives a call, so that a later call can repeat the request. */
class Attempts {
  /** An attempt got no definite response, so it may have taken effect. */
  isUncertain = false;
  /** The idempotency key is left out, because the cluster has no room for it. */
  isKeyless = false;
  /** The key of an uncertain attempt was given up, so no later response says what that attempt did. */
  isSuperseded = false;
  /** If an attempt has stopped waiting for its batch: resolves when that batch is no longer in flight. */
  batchEnded;
}

/** Whether `body` is a lock with a secret and a lease, granted to `owner`. */
const isLease = (body, resource, owner) =>
  isSameName(body?.resource, resource) &&
  isSameName(body.owner, owner) &&
  isString(body.token) &&
  body.token !== "" &&
  Number.isFinite(body.timeout) &&
  Number.isSafeInteger(body.fencingToken);

/** Whether `body` describes the same hold as `lease`. */
const isSameHold = (body, lease) =>
  isLease(body, lease.resource, lease.owner) && body.fencingToken === lease.fencingToken;

const leaseId = ({ fencingToken, resource }) => `${fencingToken} ${resource}`;

/** The leases and the group's secret in a grant or an extension. */
const holdOf = (body) => ({ leases: body.locks ?? [body], group: body.group });

/** The secret of a lease's group. The token shows it only until the lease is extended on its own. */
const groupOfLease = ({ token }) => /^(.+)\.\d+$/.exec(token)?.[1];

const isGroup = (body) => isString(body.group) && Array.isArray(body.locks) && body.locks.length > 0;

/**
 * Judge a response. The result has `body` for a success, `problem` for an error that a node
 * states, and otherwise describes a failed attempt, as `failureOf` does.
 *
 * `isExpected` tests the body of a success; null: there must be none; undefined: any from a node.
 */
function verdictOf({ status, type, headers }, text, method, isExpected) {
  if (type === "opaqueredirect" || (status >= 300 && status < 400)) {
    const target = headers.get("Location") ?? "another address";
    return { isPermanent: true, why: `it redirects to ${target}, and no redirect is followed: correct the endpoint` };
  }
  const content = {
    status,
    body: parsed(text),
    retryAfter: headers.get("Retry-After"),
    isFromNode: headers.has("X-Gorilla-Node"),
    isEmpty: text === "" && (status === 204 || method === "HEAD"),
    isProblem: headers.get("Content-Type")?.startsWith("application/problem+json"),
  };
  return verdictOfContent(content, isExpected);
}

/** Judge what a response says, or one result of a batch. */
function verdictOfContent({ status, body, retryAfter, isFromNode, isEmpty, isProblem }, isExpected) {
  const retryMs = 1000 * (Number(retryAfter) || 0);
  const isAccepted = () => {
    if (isExpected) return isObject(body) && isExpected(body);
    return isFromNode && (isEmpty || (isExpected === undefined && body !== undefined));
  };
  if (status < 300 && isAccepted()) return { status, body: isEmpty ? {} : body };
  const isStated = isProblem && body?.status === status && isString(body.code);
  if (status >= 300 && isStated) return { status, problem: body, retryMs };
  // A proxy also sends 5xx for a request that it has passed on.
  const isRejected = status >= 400 && status < 500;
  return {
    isUncertain: !isRejected,
    isPermanent: isRejected && status !== 408 && status !== 429,
    retryMs,
    why: `the response (status ${status}) is not Gorilla's response to this request`,
  };
}

/** Judge an error of fetch: `isUncertain` unless nothing was sent, `isPermanent` if waiting won't help. */
function failureOf(error) {
  const cause = error.cause?.errors?.[0] ?? error.cause ?? error;
  const code = String(cause.code);
  const why = String(cause.reason ?? cause.message).trim() || code;
  if (UNTRUSTED.test(code)) {
    const file = variable("GORILLA_CA_FILE");
    const remedy = `to trust a private CA, start Node.js with NODE_EXTRA_CA_CERTS=${file ?? "/path/to/ca.pem"}`;
    return { isPermanent: true, why: `${why}; ${remedy}${file ? " (fetch can't use GORILLA_CA_FILE)" : ""}` };
  }
  if (NO_HANDSHAKE.test(code)) return { isPermanent: true, why: `the TLS handshake failed: ${why}` };
  if (why === "bad port") return { isPermanent: true, why: "fetch blocks this port: use another one" };
  const isUnreachable = UNREACHABLE.test(code) || ["connect", "getaddrinfo"].includes(cause.syscall);
  const isUncertain = !isUnreachable && !why.includes("before secure TLS connection");
  return { isUncertain, why, hasNoResponse: true, cause };
}

const noResponse = (ms) => `no response within ${(ms / 1000).toFixed(1)} s`;

// Batches

/** Extensions have batches of their own, so that no lease depends on how long an acquire takes. */
const [EXTENSIONS, OTHER_WRITES] = ["extensions", "other writes"];

/** The source text of the runtime's own fetch, in browsers and Bun, or in Node.js. */
const OWN_FETCH = /^function fetch\(\) \{\s*\[native code\]|internal\/deps\/undici|lazyUndici\(\)/;

/** An agent with interceptors keeps its class, but has another `dispatch`. */
const isPlainDispatcher = ({ constructor: type, dispatch }) =>
  /^_?(Agent|ProxyAgent|EnvHttpProxyAgent)$/.test(type?.name) && dispatch === type.prototype.dispatch;

let ownFetch;
/** Where tracers subscribe to the requests of Node.js. */
let requestChannel;

async function findChannels() {
  const channels = await nodeModule("node:diagnostics_channel").catch(() => undefined);
  if (requestChannel) return;
  requestChannel = channels?.channel?.("undici:request:create") ?? { hasSubscribers: false };
  channels?.subscribe?.("undici:client:connected", HostName.noteConnection);
  channels?.subscribe?.("undici:client:beforeConnect", noteConnectStart);
  channels?.subscribe?.("undici:client:connected", noteConnectEnd);
  channels?.subscribe?.("undici:client:connectError", noteConnectEnd);
}

/** Whether the program has replaced `fetch`, or has given it a dispatcher that is not plain. */
function isFetchWrapped() {
  if ("mock" in fetch) return true; // a mock of Bun has the source text of native code
  if (fetch !== ownFetch && !OWN_FETCH.test(Function.prototype.toString.call(fetch))) return true;
  ownFetch = fetch;
  const dispatcher = globalDispatcher();
  return Boolean(dispatcher) && !isPlainDispatcher(dispatcher);
}

/**
 * Whether a tracer, a mock or another wrapper may see the requests. It expects one for each call, in
 * the caller's context, from which it may add a trace or credentials.
 */
const isFetchObserved = () => isFetchWrapped() || (requestChannel?.hasSubscribers ?? true);

/** Call `action` after the events that are ready now. Unlike a timer, a message is neither slowed down nor mocked. */
function afterReadyEvents(action) {
  // A Cloudflare Worker must not do the I/O of one of its requests in another.
  if (!globalThis.MessageChannel || globalThis.navigator?.userAgent === "Cloudflare-Workers") {
    Promise.resolve().then(action);
    return;
  }
  const { port1, port2 } = new MessageChannel();
  port1.onmessage = () => {
    port1.close();
    action();
  };
  port2.postMessage(0);
}

function operationOf({ call: { method, path }, key, body }) {
  const head = `"method":"${method}","path":${JSON.stringify(path)},"idempotencyKey":${JSON.stringify(key)}`;
  return body ? `{${head},"body":${body}}` : `{${head}}`;
}

/** Whether nothing of a batch was done, and single requests may fare better. A 401 is about the access token. */
const refusesBatches = ({ isPermanent, problem, status }) =>
  problem ? status < 500 && ![401, 408, 429].includes(status) : isPermanent === true;

/** One request with the attempts of several calls. Each waits for it as long as it would for its own request. */
class Batch {
  #members = [];
  #chars = 0;
  #waiting = new Map(); // by member: a function that removes its timer and its listener
  #stop = new AbortController();
  #hasTimedOut = false;
  #ended;

  /** Add a member, unless it doesn't fit. */
  add(member) {
    member.operation ??= operationOf(member.request);
    const chars = this.#chars + member.operation.length + 1;
    if (chars > BATCH_CHARS_MAX && this.#members.length) return false;
    this.#chars = chars;
    this.#members.push(member);
    return true;
  }

  /** Settle each member with its verdict, or with undefined if it must be sent alone. */
  send(events) {
    if (this.#members.length === 1) return this.#members[0].settle(undefined);
    for (const member of this.#members) this.#watch(member, events);
    this.#ended = this.#exchange(events)
      .catch((error) => this.#members.map(() => failureOf(error)))
      .then((verdicts) => {
        for (const [at, member] of this.#members.entries()) this.#settle(member, verdicts[at]);
      });
  }

  #watch(member, { onTimeout }) {
    const { call, ms, began } = member.request;
    const leave = () => this.#leave(member);
    const timeOut = () => {
      if (!this.#hasTimedOut) onTimeout();
      this.#hasTimedOut = true;
      leave();
    };
    const timer = setTimeout(timeOut, Math.min(Math.max(0, ms - began.ago), TIMER_MS_MAX));
    call.signal?.addEventListener("abort", leave);
    this.#waiting.set(member, () => {
      clearTimeout(timer);
      call.signal?.removeEventListener("abort", leave);
    });
  }

  /** Stop waiting for one member, which may still take effect. Only the last one hangs up. */
  #leave(member) {
    member.request.call.attempts.batchEnded = this.#ended;
    this.#settle(member, { isUncertain: true, why: noResponse(member.request.ms), hasNoResponse: true });
    if (!this.#waiting.size) this.#stop.abort();
  }

  #settle(member, verdict) {
    this.#waiting.get(member)?.();
    if (this.#waiting.delete(member)) member.settle(verdict);
  }

  async #exchange({ onRefusal }) {
    const members = this.#members;
    const { endpoint, token } = members[0].request;
    const body = `{"operations":[${members.map(({ operation }) => operation).join()}]}`;
    const options = { method: "POST", headers: headersOf({ body, token }), body, redirect: "manual" };
    const response = await fetch(`${endpoint}/api/v1/batch`, { ...options, signal: this.#stop.signal });
    const text = await response.text();
    const isComplete = ({ results }) =>
      Array.isArray(results) && results.length === members.length && results.every((one) => one?.status >= 200);
    const whole = verdictOf(response, text, "POST", isComplete);
    const isRefused = refusesBatches(whole);
    const isForeign = response.ok && !whole.body; // a proxy may have a default page for unknown paths
    if (isRefused || isForeign) onRefusal(endpoint);
    if (isRefused) return [];
    if (!whole.body) return members.map(() => whole);
    const isFromNode = response.headers.has("X-Gorilla-Node");
    return withExactCheckpoints(whole.body.results, text).map(({ status, body, retryAfter }, at) => {
      const isEmpty = status === 204 && body === undefined;
      const content = { status, body, retryAfter, isFromNode, isEmpty, isProblem: true };
      return verdictOfContent(content, members[at].request.call.isExpected);
    });
  }
}

/** Give the grants among the results of a batch their checkpoints with no integer rounded. */
function withExactCheckpoints(results, text) {
  const hasCheckpoint = ({ body }) => body?.checkpoint !== undefined;
  if (!results.some(hasCheckpoint) || !/\d{16}/.test(text)) return results;
  for (const [at, exact] of parseExactly(text).results.entries()) {
    if (hasCheckpoint(exact)) results[at].body.checkpoint = exact.body.checkpoint;
  }
  return results;
}

/** Sends the writes that one client begins in one turn of the event loop as batches. It never repeats one. */
class Batcher {
  #gathered = [];
  #calls = 0; // gathered or in flight
  #refusals = new Map(); // by endpoint: when it last refused a batch
  #events;

  constructor(onTimeout) {
    this.#events = { onTimeout, onRefusal: (endpoint) => this.#refusals.set(endpoint, new Moment()) };
  }

  accepts({ endpoint, call, key }) {
    if (!call.lane || key === undefined) return false;
    if (Object.keys(call.headers ?? {}).length) return false; // an operation has no headers
    if (call.attempts.isUncertain) return false; // whatever has swallowed its batch may swallow the next
    return !(this.#refusals.get(endpoint)?.ago < UNBATCHED_MS) && !isFetchObserved();
  }

  /** Return the verdict on one attempt. `sendAlone(ms)` runs in the caller's context. */
  async send(request, sendAlone) {
    if (!this.#gathered.length) this.#flushAfterTurn();
    this.#calls++;
    try {
      const { call, ms, began } = request;
      const verdict = await new Promise((settle) => this.#gathered.push({ request, settle }));
      if (!verdict) return await sendAlone(Math.max(ms - began.ago, Math.min(ms, ATTEMPT_MS_MIN)));
      call.attempts.isUncertain ||= verdict.isUncertain === true;
      if (!verdict.status) call.signal?.throwIfAborted();
      return verdict;
    } finally {
      this.#calls--;
    }
  }

  /** Callers that one event has resumed are all here a microtask later. In a busy client, other events resume more. */
  #flushAfterTurn() {
    if (this.#calls < BUSY_CALLS) Promise.resolve().then(() => this.#flush());
    else afterReadyEvents(() => this.#flush());
  }

  #flush() {
    const members = this.#gathered.splice(0);
    if (members.length === 1) return members[0].settle(undefined);
    const batches = new Map();
    for (const member of members) {
      const { call, endpoint, token } = member.request;
      if (call.signal?.aborted) {
        member.settle({ why: "it was aborted before it was sent" });
        continue;
      }
      const id = `${call.lane} ${endpoint} ${token}`;
      if (batches.get(id)?.add(member)) continue;
      batches.get(id)?.send(this.#events);
      batches.set(id, new Batch()).get(id).add(member);
    }
    for (const batch of batches.values()) batch.send(this.#events);
  }
}

// Acquiring

/** One call that acquires a lock, a group or any of several locks, and what is known of its requests. */
class Acquisition {
  /** Where reuse is off, also by a policy, this keeps its requests from being each other's rivals. */
  instance = newId();
  /** A request got no definite response, so it may lead to a grant that the caller never hears of. */
  isUncertain = false;
  isGranted = false;
  /** Its latest poll has left a place in the queue for the next. */
  hasPlace = false;
  /** The abandoned acquisition whose instance it has adopted. */
  predecessor;
  /** An undo has sent a release. */
  isUndone = false;
  /** When the caller stopped using it. */
  abandoned;
  /** Resolves when the batch that it has stopped waiting for is no longer in flight. */
  batchEnded;
  /** The undo that is in flight: when it `began`, and the promise `done`. */
  undoing;
  isUndoneInBackground = false;
  /** If the caller has tried to release its lock: repeats that release, and resolves to whether it was confirmed. */
  repeatRelease;
  /** The release of its lock is confirmed. Only a call that it may block still looks for a late grant. */
  isReleased = false;
  /** The fencing token of the lock that the caller received. No work has begun under any other. */
  deliveredToken;
  /** It has joined a hold that another Lock of its client works under. */
  isShared = false;
  #hasWarned = false;

  /** @param {"one" | "group" | "any"} kind */
  constructor(kind, names, options, clientName) {
    const { timeout = 30, wait = 0, owner, signal, reuse, headers, maxLifetime, failureMessage, ...fields } = options;
    const hasLabel = fields.onceFor !== undefined || fields.schedule !== undefined;
    Object.assign(this, { kind, names, signal, headers, hasLabel, timeout: Number(timeout), wait: Number(wait) });
    Object.assign(this, { failureMessage, maxLifetime: Number(maxLifetime ?? Infinity) });
    this.waitEndMs = performance.now() + 1000 * this.wait;
    /** Calls with the same text are starts of one job by one schedule. */
    this.job = fields.skipOverdue && JSON.stringify([names[0].normalize(), fields.schedule, fields.timeZone]);
    this.path = { one: pathOf(names[0]), group: "/api/v1/locks", any: "/api/v1/any-lock" }[kind];
    this.owner = owner ?? `${[...clientName].slice(0, NAME_CHARS_MAX - 25).join("")}/${newId()}`;
    // A label turns reuse off. A generated owner needs no such protection, and with reuse its
    // retries find their grant even without an idempotency key.
    const reuses = reuse ?? (owner === undefined || !hasLabel);
    /** Nobody else can be using what it is granted. */
    this.isPrivate = owner === undefined || !reuses;
    this.warnsOfReuse = !this.isPrivate && reuse === undefined;
    this.body = {
      ...(kind !== "one" && { resources: names }),
      ...fields,
      owner: this.owner,
      timeout: this.timeout,
      ...((!reuses || hasLabel) && { reuse: reuses }), // nodes before 0.3 reject the field
    };
  }

  isGrant = (body) => {
    // Without its label, a hold for a due time would be released without an outcome.
    if ("schedule" in this.body && !isString((body.locks?.[0] ?? body).onceFor)) return false;
    if (this.kind !== "group") return this.names.some((name) => isLease(body, name, this.owner));
    return isGroup(body) && this.names.every((name, at) => isLease(body.locks[at], name, this.owner));
  };

  /** A batch takes only single locks. It doesn't hang up for an aborted call, so that call needs an undo. */
  get fitsBatch() {
    return this.kind === "one" && this.isPrivate;
  }

  /**
   * The most of a lease that sets the pace of extensions. A hold that was taken over may last far longer, and only an
   * extension reveals its loss. A shared hold is not extended early, which would end the other Lock.
   */
  get watchedMs() {
    return this.isShared ? Infinity : 1000 * this.timeout;
  }

  /** Whether the cluster may hold the lock for it, now or later. */
  get mayBeGranted() {
    return this.isUncertain || this.isGranted;
  }

  /** Whether a lease may remain that began before it was abandoned, or with a late request. */
  get mayOutlast() {
    return this.abandoned.ago < ABANDONED_MS + 1000 * this.timeout;
  }

  /** Whether no other call can have had a grant's secret. Nodes before 0.3, and responses without a key, don't say. */
  isNew(grant) {
    return grant.repeated === undefined ? this.isPrivate : !grant.repeated;
  }

  /** The error for the caller: after a possible grant, only a refusal by the lock table is definite. */
  conclude(error) {
    if (!this.mayBeGranted) return error;
    // Without an idempotency key, its own grant may be what refuses a retry.
    const isOwn = this.isUncertain && error?.problem?.holder?.owner === this.owner;
    const isInconclusive = error instanceof Refused && (isOwn || !isTableRefusal(error));
    return isInconclusive || error instanceof Unavailable ? unknownOutcome(error) : error;
  }

  overlaps(other) {
    return this.names.some((name) => other.names.some((one) => isSameName(one, name)));
  }

  /** Whether this call tries for at least as long as `older`, which may be for the same due time. */
  outlasts(older) {
    return this.waitEndMs >= older.waitEndMs && (!this.signal || this.signal === older.signal);
  }

  warnOfReuse(grant) {
    if (!grant.repeated || !this.warnsOfReuse || this.isUncertain) return;
    warn(
      `${this.owner} already held ${holdOf(grant).leases[0].resource}: if another job has the same owner, both are ` +
        "at work now. Pass reuse: false to exclude it, or reuse: true if this is intended.",
    );
  }

  /** Log what a grant or a refusal says about the schedule, once. */
  warnOfSchedule(body) {
    if (this.#hasWarned || !isString(body?.scheduleWarning)) return;
    this.#hasWarned = true;
    warn(`${this.names[0]}: ${body.scheduleWarning}`);
  }
}

/** The wait of one acquisition. A long wait is several polls, each keeping its place in the queue for the next. */
class Wait {
  /** Nodes of an earlier release keep no places. */
  keepsPlaces = true;
  /** If this program itself may be in the way, a request without a wait finds that out at once. */
  isProbe = false;
  hasUndone = false;
  timesReplaced = 0;
  /** Repeated grants that were over before any work could begin. */
  endedGrants = 0;
  #began = new Moment();
  #position = 0;
  #seconds;
  #longest;
  #deadlineMs;

  constructor(seconds, longestPoll, deadlineMs) {
    [this.#seconds, this.#longest, this.#deadlineMs] = [seconds, longestPoll, deadlineMs];
  }

  /** In seconds. */
  get left() {
    return this.#seconds - this.#began.ago / 1000;
  }

  get deadlineLeftMs() {
    return this.#deadlineMs + 1000 * this.left;
  }

  /** Plan the next request, which queues for `slice` seconds if that is defined. `waits` are those of the client. */
  nextPoll(waits, abandoned) {
    const usual = SHORT_SLICE_S + Math.floor(Math.max(this.#position, waits) / WAITERS_PER_SLICE_S);
    const most = this.keepsPlaces ? Math.min(this.#longest, abandoned.length ? 1 : usual) : UNKEPT_S;
    const slice = this.isProbe || !this.#seconds ? undefined : Math.max(0, Math.min(this.left, most));
    const isKept = this.keepsPlaces && slice !== undefined && this.left > most;
    // An undo, and the request before it, count towards the deadline.
    const leftMs = this.hasUndone ? Math.max(ATTEMPT_MS_MIN, this.deadlineLeftMs) : Infinity;
    const deadline = Math.min(this.#deadlineMs, leftMs);
    return { slice, isKept, deadline, abandoned, attempts: new Attempts(), sent: new Moment() };
  }

  /** Learn from a poll that has timed out how long the next one should be. */
  noteTimeout({ slice, sent }, place) {
    // A short request that loses its place would never reach the front.
    if (place) this.#position = place.keptFor === undefined ? Infinity : Number(place.position) || 0;
    const took = sent.ago / 1000; // less than was requested: the cluster allows no more
    if (took < slice - 0.1) this.#longest = Math.min(this.#longest, Math.max(1, took));
  }
}

/** What a client knows of the leases of given owners, which the cluster may grant to it again. */
class ReusableLeases {
  #locks = new Map(); // those in use, each with the first Lock that has its present secret
  #unreleased = new Map(); // those that have ended for the program, but maybe not in the cluster

  /** Whether a Lock of this client works under this very secret, so that none has sent a release with it. */
  async areInUse(leases) {
    const lock = this.#locks.get(leaseId(leases[0]));
    return lock !== undefined && (await hasSecret(lock, leases[0].token)) && !this.releaseOf(leases);
  }

  noteUse(leases, lock) {
    const ids = leases.map(leaseId);
    for (const id of ids) this.#locks.set(id, lock);
    lock.lost.catch(() => {
      for (const id of ids) if (this.#locks.get(id) === lock) this.#locks.delete(id);
    });
  }

  /** `releasing` resolves when the releases in flight have ended, to whether the cluster has confirmed one. */
  noteEnd(leases, releasing = Promise.resolve(false)) {
    const ids = leases.map(leaseId);
    for (const id of ids) {
      this.#locks.delete(id);
      this.#unreleased.set(id, releasing);
    }
    for (const id of this.#unreleased.keys()) {
      if (this.#unreleased.size <= UNRELEASED_MAX) break;
      this.#unreleased.delete(id);
    }
    releasing.then((isReleased) => {
      if (isReleased) for (const id of ids) this.#unreleased.delete(id);
    });
  }

  /** The promise of `noteEnd` if one of the leases has ended, or else undefined. */
  releaseOf(leases) {
    return leases.map((lease) => this.#unreleased.get(leaseId(lease))).find(Boolean);
  }
}

// These are set in `Lock`, whose private members they need.
/** Run `work(lock)`, and release the lock. */
let runBlock;
/** Resolve to whether a lock is held under a token. */
let hasSecret;

export class Gorilla {
  #endpoints;
  #hostNames; // by endpoint
  #good = 0; // the endpoint that answered last
  #name;
  #slice;
  #token;
  #deadlineMs = variableMs("GORILLA_DEADLINE") ?? DEADLINE_MS;
  #attemptMs = variableMs("GORILLA_ATTEMPT") ?? ATTEMPT_MS;
  #keysFull; // when the cluster last had no room for an idempotency key
  #hasWarnedOfOutage = false;
  #waits = 0; // requests in flight that queue for a lock
  #abandoned = new Set(); // acquisitions that may have a grant which nobody uses
  #undos = new UndoQueue();
  #liveLocks = new Set(); // those that are not lost, and whose release has not begun
  #starts = new Map(); // by job: the acquisitions with skipOverdue that have no result yet, in order of their calls
  #reusable = new ReusableLeases();
  #batcher = new Batcher(() => dropPools(this.#endpoints));

  /**
   * @param {string | string[]} [endpoints] URLs of nodes, or of what stands before them.
   * @param {{name?: string, slice?: number, token?: string | (() => string), tokenFile?: string}} [options]
   *   What is left out comes from the environment.
   */
  constructor(endpoints, options) {
    if (isObject(endpoints) && options === undefined) [endpoints, options] = [undefined, endpoints];
    const { name, slice, ...tokens } = optionsOf(options, CLIENT_OPTIONS);
    this.#endpoints = endpointsOf(endpoints);
    this.#hostNames = new Map(this.#endpoints.map((endpoint) => [endpoint, HostName.of(endpoint)]));
    if (!requestChannel) findChannels();
    this.#name = name ?? variable("GORILLA_CLIENT_NAME");
    this.#slice = Number(slice ?? (variableMs("GORILLA_WAIT_SLICE") ?? SLICE_S * 1000) / 1000);
    this.#token = tokenSource(tokens);
  }

  /**
   * Hold a lock, or an array of locks, while `work(lock)` runs. As soon as it is lost this rejects
   * with LockLost, and `lock.signal` is aborted, so that the work can stop.
   */
  async withLock(resource, ...rest) {
    const [options, work] = optionsAndWork(rest);
    return runBlock(await this.acquire(resource, options), work);
  }

  /** As `withLock`, with the first of `resources` that is free; `lock.resource` says which. */
  async withAnyLock(resources, ...rest) {
    const [options, work] = optionsAndWork(rest);
    return runBlock(await this.acquireAny(resources, options), work);
  }

  /**
   * As `withLock`, unless work for `label` has succeeded; waits for whoever is at it now.
   * Options with a `schedule` can take the place of the label, which is then the due time.
   */
  async runOnce(resource, ...rest) {
    const isScheduled = isObject(rest[0]) && (rest[0].schedule ?? undefined) !== undefined;
    const expected = "a string, such as a date, or options with a schedule";
    const label = isScheduled ? {} : { onceFor: check("label", rest.shift(), [isName, expected]) };
    const [options, work] = optionsAndWork(rest);
    let lock;
    try {
      lock = await this.acquire(resource, { wait: Infinity, ...optionsOf(options, LOCK_OPTIONS), ...label });
    } catch (error) {
      if (error?.code !== "already_done") throw error;
      return { ran: false, done: error.problem.done };
    }
    return { ran: true, value: await runBlock(lock, work) };
  }

  /** Take a lock, or all locks of an array in one step. Times are seconds; `wait` may be Infinity. */
  async acquire(resource, options) {
    const [kind, names] = Array.isArray(resource) ? ["group", resourcesOf(resource)] : ["one", [resourceOf(resource)]];
    return this.#acquire(kind, names, optionsOf(options, LOCK_OPTIONS));
  }

  /** As `acquire`, for the first of `resources` that is free. */
  async acquireAny(resources, options) {
    return this.#acquire("any", resourcesOf(resources), optionsOf(options, ANY_LOCK_OPTIONS));
  }

  async #acquire(kind, names, options) {
    if ("metadata" in options) options.metadata = jsonCopy("metadata", options.metadata);
    if ("session" in options && !("owner" in options)) throw new TypeError("session: needs the session's owner");
    Object.assign(options, await scheduleRequest(options));
    if ("schedule" in options || "onceFor" in options) {
      options.headers = { ...options.headers, ...(await provenanceHeaders(options.description)) };
      delete options.description; // the other options become fields of the body
    } else if ("description" in options) {
      throw new TypeError("description: needs a schedule or a label; other locks have a reason");
    }
    if ("onceFor" in options) warnOfLabelMistake(options.onceFor);
    warnOfMilliseconds(options);
    this.#name ??= await processName();
    const acquisition = new Acquisition(kind, names, options, this.#name);
    this.#adoptInstance(acquisition);
    const { job } = acquisition;
    if (job) this.#starts.set(job, (this.#starts.get(job) ?? new Set()).add(acquisition));
    try {
      const lock = await this.#queue(acquisition);
      if (lock.remaining() === 0) lock.signal.throwIfAborted(); // the response came after the end of the lease
      acquisition.deliveredToken = lock.fencingToken;
      return lock;
    } catch (error) {
      acquisition.warnOfSchedule(error?.problem);
      this.#cleanUp(acquisition);
      throw acquisition.conclude(error);
    } finally {
      if (this.#starts.get(job)?.delete(acquisition) && !this.#starts.get(job).size) this.#starts.delete(job);
    }
  }

  /**
   * In an outage, no node ends an overdue wait, and the client has no calendar. So a call gives way
   * to a newer start of its job. The order is strict, so the newest always goes on.
   */
  #giveWayToNewerStart(acquisition) {
    const starts = [...(this.#starts.get(acquisition.job) ?? [])];
    const timeOf = ({ body }) => Date.parse(body.startedAt);
    const [ownMs, place] = [timeOf(acquisition), starts.indexOf(acquisition)];
    const isNewer = (other, at) => (timeOf(other) - ownMs || at - place) > 0 && timeOf(other) <= Date.now();
    const newer = starts.filter(isNewer);
    if (newer.length < NEWER_STARTS_MAX && !newer.some((other) => other.outlasts(acquisition))) return;
    const detail = `No node can serve the request for ${acquisition.names[0]}, and a newer call waits in its place.`;
    throw new Refused(409, { status: 409, code: "overdue", detail });
  }

  /** Request the lock until the wait is over. */
  async #queue(acquisition) {
    const wait = new Wait(acquisition.wait, this.#slice, this.#deadlineMs);
    wait.isProbe = variable("GORILLA_LOCK_TOKEN") !== undefined || this.#abandonedAt(acquisition).length > 0;
    for (;;) {
      const poll = wait.nextPoll(this.#waits, this.#abandonedAt(acquisition));
      try {
        const lock = await this.#accept(acquisition, wait, await this.#request(acquisition, poll));
        if (lock) return lock;
      } catch (error) {
        const refusal = refusalIn(error);
        if (!refusal) await this.#outlastOutage(acquisition, wait, poll, error);
        else if (!(await this.#goesOnAfter(acquisition, wait, poll, refusal))) throw explainUnknownJobOption(refusal);
      }
    }
  }

  /** Pause before the next poll, or throw the error if waiting won't help. */
  async #outlastOutage(acquisition, wait, { attempts }, error) {
    const isOutage = error instanceof Unavailable || error instanceof OutcomeUnknown;
    if (!isOutage || attempts.isMisconfigured || wait.left <= 0) throw error;
    await pause(PAUSE_MS, acquisition.signal);
    this.#giveWayToNewerStart(acquisition);
  }

  /** Prepare the poll that follows a refusal; return false if the refusal is the result. */
  async #goesOnAfter(acquisition, wait, poll, refusal) {
    const { code, problem } = refusal;
    acquisition.hasPlace = problem.place?.keptFor !== undefined;
    if (code === "wait_timeout") wait.noteTimeout(poll, problem.place);
    if (BLOCKED.has(code) && poll.abandoned.length) {
      const ms = Math.min(UNDO_WAIT_MS, wait.deadlineLeftMs / 2);
      await waitAtMost(ms, this.#undoBlockers(poll.abandoned, refusal), acquisition.signal);
      acquisition.signal?.throwIfAborted();
      if (!wait.hasUndone) {
        wait.hasUndone = true;
        return true;
      }
    }
    if (wait.isProbe && acquisition.wait && ["lock_held", "cooling_down"].includes(code)) {
      wait.isProbe = !(await this.#refuseOwnLock(acquisition, refusal)) && wait.left > 0;
      return true;
    }
    if (poll.isKept && rejectsField(refusal, "keepPlace")) {
      wait.keepsPlaces = false;
      return true;
    }
    if (code === "wait_timeout") return poll.isKept || wait.left > 0.1; // a kept place must be given up
    const mayBeOwnRequest = acquisition.isUncertain || acquisition.predecessor !== undefined;
    return code === "wait_replaced" && mayBeOwnRequest && ++wait.timesReplaced <= REPLACED_MAX;
  }

  /** Send one poll for the lock. */
  async #request(acquisition, { attempts, slice, isKept, deadline }) {
    const { path, signal, instance, isGrant } = acquisition;
    const queues = slice !== undefined;
    const began = new Moment();
    const body = () => {
      if (!queues) return { ...acquisition.body, keepPlace: undefined };
      const wait = Math.max(0.001, slice - began.ago / 1000); // 0 would not queue at all
      return { ...acquisition.body, wait, ...(isKept && { keepPlace: KEEP_PLACE_S }) };
    };
    const internal = {
      attempts,
      numbered: new NumberedKey(instance),
      isKeyPerAttempt: queues, // each attempt of a wait names the time that is left
      lane: queues || !acquisition.fitsBatch ? undefined : OTHER_WRITES, // a batch has no waits
      isExpected: isGrant,
      mayDropKey: () => !attempts.isUncertain,
      // The node ends such a wait by its own timer, even while the cluster has no leader.
      isPunctual: isKept && slice <= SHORT_SLICE_S,
      headers: { ...acquisition.headers, ...(queues && outerHoldsHeader()) },
      onOutage: () => this.#giveWayToNewerStart(acquisition),
      waitsFor: acquisition.wait ? acquisition.names.join(", ") : undefined,
    };
    if (queues) this.#waits++;
    try {
      const options = { body, signal, deadline, patience: (slice ?? 0) * 1000 };
      return await this.ask("POST", path, { ...options, [INTERNAL]: internal });
    } finally {
      if (queues) this.#waits--;
      acquisition.isUncertain ||= attempts.isUncertain;
      acquisition.batchEnded = attempts.batchEnded;
    }
  }

  /** Make the Lock for a grant. Return undefined if the grant is over, and the lock must be requested again. */
  async #accept(acquisition, wait, granted) {
    Object.assign(acquisition, { isGranted: true, hasPlace: false });
    const { leases } = holdOf(granted.body);
    acquisition.warnOfSchedule(leases[0]);
    const isNew = acquisition.isNew(granted.body);
    const isShared = !isNew && (await this.#reusable.areInUse(leases));
    const secured = isNew || isShared ? granted : await this.#takeOver(acquisition, wait, granted.body);
    if (!secured) {
      if (++wait.endedGrants === 1) return undefined;
      if (wait.deadlineLeftMs <= 0) throw new LockLost(leases[0], "it ended before its grant arrived");
      await pause(PAUSE_MS, acquisition.signal); // at the end of a policy's maxLifetime, a lease lingers
      return undefined;
    }
    acquisition.warnOfReuse(granted.body);
    acquisition.isShared = isShared;
    const lock = await this.#lockOf(acquisition, granted, secured);
    if (!acquisition.isPrivate && !isShared) this.#reusable.noteUse(leases, lock);
    return lock;
  }

  /**
   * Replace the secret of a repeated grant, so that no earlier release, of any process, can end it.
   * Return the `body` with the new secret and when it was `sent`, or undefined if the grant is over.
   */
  async #takeOver(acquisition, wait, grant) {
    const { signal, timeout } = acquisition;
    const { leases } = holdOf(grant);
    const deadline = Math.min(this.#deadlineMs, Math.max(OUTAGE_MS, wait.deadlineLeftMs));
    const releasing = this.#reusable.releaseOf(leases);
    try {
      if (releasing) {
        // Work that has ended had this fencing token. Its release goes first, because it has the outcome.
        await waitAtMost(deadline, releasing, signal);
        await this.#releaseGrant(grant, "", signal);
        return undefined;
      }
      const attempt = Math.min(this.#attemptMs, Math.max(OUTAGE_MS, shortestMs(leases) / 3));
      const { body, sent } = await replaceSecrets(this, grant, timeout, { deadline, attempt, signal });
      const renewed = leases.map((lease) => holdOf(body).leases.find((one) => isSameHold(one, lease)));
      if (renewed.every((lease) => lease?.timeout > 0)) {
        return { body: grant.group ? { ...body, locks: renewed } : renewed[0], sent };
      }
      // What is left of a group would refuse the next request for all of it.
      if (grant.group) await this.#releaseGrant(body, "", signal);
    } catch (error) {
      if (refusalIn(error)?.code !== "lock_not_found") throw error;
    }
    return undefined;
  }

  #releaseGrant(grant, query, signal) {
    const internal = { numbered: new NumberedKey(), isExpected: null };
    return askAbout(this, holdOf(grant), "DELETE", query, { deadline: RELEASE_MS, signal }, internal);
  }

  /** Make the Lock for a grant, with the secrets and times of the `latest` response. */
  async #lockOf(acquisition, { body, text }, latest) {
    const { leases, group } = holdOf(latest.body);
    const { leaseMs, sent } = await this.#measureLease(leases, latest.sent, acquisition.signal);
    // Only the grant has the label and the checkpoint.
    const [granted] = holdOf(body).leases;
    const [{ checkpoint }] = holdOf(/\d{16}/.test(text) ? parseExactly(text) : body).leases;
    const abandon = (repeatRelease) => this.#abandon(Object.assign(acquisition, { repeatRelease }));
    const noteEnd = (releasing) => acquisition.isPrivate || this.#reusable.noteEnd(leases, releasing);
    const grant = { first: granted, leases, group, leaseMs, sent, checkpoint };
    return new Lock(this, grant, acquisition, { abandon, noteEnd, liveLocks: this.#liveLocks }, this.#deadlineMs);
  }

  /** Find out how long leases surely last. After a wait, they began long after their request was sent. */
  async #measureLease(leases, sent, signal) {
    const leaseMs = shortestMs(leases);
    if (sent.ago <= leaseMs / 10) return { leaseMs, sent };
    const began = new Moment();
    const read = (lease) =>
      this.ask("GET", leasePath(lease), {
        signal,
        deadline: Math.min(this.#deadlineMs, Math.max(1_000, leaseMs / 3)),
        [INTERNAL]: { isExpected: (state) => isSameHold(state, lease), secret: lease.token },
      });
    try {
      return { leaseMs: shortestMs((await Promise.all(leases.map(read))).map(({ body }) => body)), sent: began };
    } catch (error) {
      if (error?.code === "lock_not_found") throw new LockLost(leases[0], "it ended before its grant arrived");
      if (signal?.aborted || sent.ago >= leaseMs) throw error;
      return { leaseMs, sent };
    }
  }

  /**
   * Refuse to wait for a lock that GORILLA_LOCK_TOKEN holds: that hold ends only after this program.
   * Return false if no node could say whether it does.
   */
  async #refuseOwnLock({ kind, names, body, signal }, refusal) {
    const token = variable("GORILLA_LOCK_TOKEN");
    if (token === undefined || (kind === "any" && names.length > 1)) return true;
    for (const resource of names) {
      const internal = { secret: token, isExpected: (lease) => isSameName(lease.resource, resource) };
      let held;
      try {
        held = (await this.ask("GET", leasePath({ resource, token }), { signal, [INTERNAL]: internal })).body;
      } catch (error) {
        if (error instanceof Refused) continue;
        await pause(OUTAGE_MS, signal);
        return false;
      }
      const hasRoom = body.mode === "shared" ? held.mode === "shared" : held.mode !== "shared" && held.limit > 1;
      if (hasRoom) continue;
      const detail =
        `GORILLA_LOCK_TOKEN already holds ${resource} for this program, so a wait would never succeed. ` +
        "Acquire it in only one of the two places.";
      throw new Refused(refusal.status, { ...refusal.problem, code: "deadlock", detail });
    }
    return true;
  }

  /** After a failure, give up the grant or the place in the queue that an acquisition may have. */
  #cleanUp(acquisition) {
    const { predecessor, mayBeGranted, hasPlace, isPrivate } = acquisition;
    if (!mayBeGranted && !hasPlace) {
      if (predecessor) this.#abandoned.add(predecessor); // its outcome is still unknown
      return;
    }
    this.#abandon(acquisition);
    if (isPrivate || hasPlace) this.#undos.run(() => this.#undo(acquisition));
    if (acquisition.batchEnded) this.#undoAfterBatch(acquisition);
  }

  /** An acquisition may have a grant that nobody uses. Free it in the background, or for a call that it blocks. */
  #abandon(acquisition) {
    acquisition.abandoned = new Moment();
    this.#abandoned.add(acquisition);
    const [oldest] = this.#abandoned;
    if (this.#abandoned.size > ABANDONED_MAX) this.#abandoned.delete(oldest);
    if (acquisition.isPrivate && !acquisition.isUndoneInBackground) this.#undoInBackground(acquisition);
  }

  #abandonedAt(acquisition) {
    return [...this.#abandoned].filter((other) => other.isPrivate && other.overlaps(acquisition));
  }

  /**
   * An owner that others may share gets no undo, because its next request returns the same grant.
   * Where a policy turns reuse off, that takes the same instance.
   */
  #adoptInstance(acquisition) {
    if (acquisition.isPrivate) return;
    const isSame = (other) => !other.isPrivate && other.owner === acquisition.owner && other.overlaps(acquisition);
    // An instance that outlived its grant would only make copies of this process one holder.
    const isUnresolved = ({ deliveredToken, mayOutlast }) => deliveredToken === undefined && mayOutlast;
    const predecessor = [...this.#abandoned].find((other) => isSame(other) && isUnresolved(other));
    if (!predecessor) return;
    this.#abandoned.delete(predecessor);
    Object.assign(acquisition, { predecessor, instance: predecessor.instance });
    predecessor.predecessor = undefined; // or retries would form an endless chain
  }

  async #undoBlockers(abandoned, { problem }) {
    const suspects = abandoned.filter(
      ({ owner }, at) => owner === problem.holder?.owner || at >= abandoned.length - UNDOS_MAX,
    );
    await Promise.all(suspects.map((acquisition) => this.#undo(acquisition)));
  }

  /** A batch goes on without a call that has left it, so its grant may come after the first undo. */
  async #undoAfterBatch(acquisition) {
    await acquisition.batchEnded;
    await waitAtMost(UNDO_STALL_MS, acquisition.undoing?.done); // that one may have looked too early
    await this.#undos.run(() => this.#undo(acquisition));
  }

  /** Undo until the cluster responds, and then after longer pauses, because a request may arrive late. */
  async #undoInBackground(acquisition) {
    const isDue = () => this.#abandoned.has(acquisition) && acquisition.mayOutlast && !acquisition.isReleased;
    const undoIfDue = () => !isDue() || this.#undo(acquisition);
    acquisition.isUndoneInBackground = true;
    for (let ms = UNDO_PAUSE_MS; isDue(); ) {
      await idle(ms);
      if (!isDue()) break;
      const hasResponse = await tryInBackground(this.#endpoints, () => this.#undos.run(undoIfDue));
      ms = hasResponse ? Math.min(UNDO_PAUSE_MS_MAX, 2 * ms) : UNDO_PAUSE_MS;
    }
    acquisition.isUndoneInBackground = false;
  }

  /**
   * Undo, or join the undo in flight unless it has stalled. A stalled one may go on at any time: it
   * acts as the abandoned holder, so it never gets the secret of a later call's lock.
   * Return whether the cluster has responded.
   */
  async #undo(acquisition) {
    const earlier = acquisition.undoing;
    if (earlier && (await waitAtMost(UNDO_STALL_MS - earlier.began.ago, earlier.done))) return earlier.done;
    if (acquisition.undoing === earlier) {
      const isFinal = () => !acquisition.mayBeGranted || acquisition.abandoned.ago > ABANDONED_MS;
      const done = this.#releaseUnused(acquisition)
        .catch((error) => error instanceof Refused || Promise.reject(error))
        .then(() => {
          if (isFinal()) this.#abandoned.delete(acquisition);
          return true;
        })
        .catch(() => false) // it stays abandoned, for the next undo
        .finally(() => {
          if (acquisition.undoing?.done === done) acquisition.undoing = undefined;
        });
      acquisition.undoing = { began: new Moment(), done };
    }
    const done = acquisition.undoing?.done;
    return (await waitAtMost(DEADLINE_MS, done)) && done;
  }

  /** Leave the queue, and release a grant that nobody else can be using: the same request returns its secret. */
  async #releaseUnused(acquisition) {
    const { kind, names, owner, path, instance, isGrant, isPrivate, headers } = acquisition;
    if (acquisition.repeatRelease && !acquisition.isReleased) {
      // That release has the outcome of the work. If it is not confirmed, the hold may have an unknown secret.
      const isConfirmed = await acquisition.repeatRelease();
      acquisition.isGranted = false;
      if (isConfirmed) return;
    }
    const read = (name) => this.ask("GET", pathOf(name), { deadline: RELEASE_MS });
    const states = await Promise.all((kind === "any" ? names : [names[0]]).map(read));
    // A later lock of this client may have the same owner.
    const isSuspect = (entry, resource) =>
      isSameName(entry.owner, owner) && !(isPrivate && this.#isLive(entry, resource));
    const isAmong = (list) => states.some(({ body }, at) => body[list].some((entry) => isSuspect(entry, names[at])));
    if (isAmong("holders") ? !isPrivate : !isAmong("waiters")) return;
    // The shortest wait, with no place kept, takes a waiter out of the queue.
    const wait = isAmong("holders") ? undefined : 0.001;
    const timeout = Math.min(acquisition.timeout, 5);
    const body = () => ({ ...acquisition.body, timeout, wait, keepPlace: undefined });
    const internal = { numbered: new NumberedKey(instance), isExpected: isGrant, mayDropKey: () => true, headers };
    const { body: grant } = await this.ask("POST", path, { body, deadline: RELEASE_MS, [INTERNAL]: internal });
    if (!isPrivate && !acquisition.isNew(grant)) return;
    acquisition.isUndone = true;
    const isUnused = holdOf(grant).leases[0].fencingToken !== acquisition.deliveredToken;
    await this.#releaseGrant(grant, acquisition.hasLabel && isUnused ? NOT_STARTED : "");
  }

  #isLive({ fencingToken }, resource) {
    const isThatHold = ([name, token]) => token === fencingToken && isSameName(name, resource);
    return [...this.#liveLocks].some((lock) => Object.entries(lock.fencingTokens).some(isThatHold));
  }

  /**
   * Ask the nodes, one after the other, until an answer is definite or the time is over.
   * Writes must be the same under `key` however often they are asked; `key` may be a function that
   * returns one for each attempt.
   */
  async ask(method, path, options) {
    check("method", method, [
      (one) => isString(one) && /^(GET|HEAD|POST|PUT|PATCH|DELETE)$/i.test(one),
      "an HTTP method",
    ]);
    check("path", path, [(one) => isString(one) && one.startsWith("/"), "a string that begins with /"]);
    const given = {
      deadline: this.#deadlineMs,
      attempt: this.#attemptMs,
      patience: 0,
      ...optionsOf(options, ASK_OPTIONS),
    };
    const call = { attempts: new Attempts(), ...given, ...options?.[INTERNAL], method: method.toUpperCase(), path };
    if (call.secret) call.attempt = Math.min(call.attempt, HOLD_ATTEMPT_SHARE * call.deadline);
    call.isWrite = call.method !== "GET" && call.method !== "HEAD";
    if (call.body && !call.isWrite) throw new TypeError(`body: can't be sent with ${call.method}`);
    let mayBeRepeated = false;
    try {
      return await this.#retry(call);
    } catch (error) {
      mayBeRepeated = call.outlivesCall && call.attempts.isUncertain && !(error instanceof Refused);
      throw error;
    } finally {
      if (!mayBeRepeated) call.numbered?.freeSlot();
    }
  }

  async #retry(call) {
    const { attempts, signal, isWrite, patience } = call;
    const began = new Moment();
    const left = () => call.deadline + patience - began.ago;
    const count = this.#endpoints.length;
    const failures = new Map(); // the latest one of each endpoint
    const isUncertain = () => isWrite && attempts.isUncertain;
    const summary = () => [...failures].map(([url, { why }]) => `${url}: ${why}`).join("; ") || "no time was left";
    let [denial, denials, outage, neededMs] = [undefined, 0, undefined, ATTEMPT_MS_MIN];
    // A slot that the cluster already has needs no room.
    const lacksRoom = this.#keysFull?.ago < KEYLESS_MS && !freeSlots.length;
    if (call.mayDropKey && !attempts.isUncertain) attempts.isKeyless = lacksRoom;
    for (let number = 0, first = this.#good; left() >= (number ? neededMs : 1); number++) {
      const index = (first + number) % count;
      const sent = new Moment();
      const extraMs = call.isPunctual && !number ? Math.max(0, patience - call.attempt / 2) : patience;
      const result = await this.#attempt(this.#endpoints[index], call, Math.min(left(), call.attempt + extraMs));
      const { status, problem } = result;
      if (problem && /^idempotency_keys/.test(problem.bound) && !attempts.isKeyless && call.mayDropKey?.()) {
        if (!(this.#keysFull?.ago < KEYLESS_MS))
          warn("the cluster has no room for idempotency keys: writes go without");
        this.#keysFull = new Moment();
        attempts.isKeyless = true;
        call.numbered?.dropSlot();
        continue;
      }
      // Another process, such as a clone of this one, has used the slot. This attempt did nothing.
      const isSuperseded = problem?.code === "request_superseded" && call.numbered !== undefined;
      if (isSuperseded) call.numbered.replaceSlot();
      if (isSuperseded && attempts.isUncertain) {
        attempts.isSuperseded = true;
        throw unknownOutcome(new GorillaError(problem.detail));
      }
      if (status === 401 && problem) {
        // That node's clock or settings may be wrong, or the access token has been renewed meanwhile.
        denial = problem;
        const isRenewed = async () => denials < DENIALS_MAX && result.token !== (await this.#token());
        if (++denials < count || (await isRenewed())) continue;
      }
      const isFull = /checkpoints/.test(problem?.bound); // only an operator makes room
      if (status < 500 && (status !== 429 || isFull) && !isSuperseded) {
        this.#good = index;
        this.#hasWarnedOfOutage = false;
        if (!problem) return { status, body: result.body, text: result.text, sent };
        throw this.#errorOf(call, problem);
      }
      const failure = problem ? { why: problem.detail, isUncertain: status >= 500 && status !== 503 } : result;
      attempts.isUncertain ||= failure.isUncertain === true;
      failures.set(this.#endpoints[index], failure);
      attempts.isMisconfigured = failures.size === count && [...failures.values()].every((one) => one.isPermanent);
      if (attempts.isMisconfigured) break;
      // An attempt that is cut off before a slow 503 would make the outcome unknown.
      if (isWrite && status === 503 && sent.ago < call.attempt) neededMs = Math.max(ATTEMPT_MS_MIN, 1.5 * sent.ago);
      outage ??= new Moment();
      if (call.waitsFor && outage.ago >= OUTAGE_MS && !this.#hasWarnedOfOutage) {
        this.#hasWarnedOfOutage = true;
        warn(`no node can serve the request for ${call.waitsFor}; trying until the wait is over (${summary()})`);
      }
      if (failures.size === count && outage.ago >= OUTAGE_MS) call.onOutage?.();
      if (number % count === count - 1) {
        const backoff = Math.min(PAUSE_MS_MAX, PAUSE_MS * 2 ** (number / count));
        await pause(Math.min(left(), Math.max(result.retryMs ?? 0, backoff * Math.random())), signal);
      }
    }
    signal?.throwIfAborted();
    if (denial) throw this.#errorOf(call, denial);
    if (isUncertain()) throw new OutcomeUnknown(`no definite response, so it may have been done (${summary()})`);
    throw new Unavailable(`no node could do it (${summary()})`);
  }

  /** After an uncertain attempt, a refusal is definite only if the cluster has stored it under the same key. */
  #errorOf({ attempts, isWrite, key, numbered, isKeyPerAttempt }, problem) {
    const refusal = new Refused(problem.status, problem);
    const hasOneKey = numbered ? !isKeyPerAttempt && !attempts.isSuperseded : isString(key);
    const isStored = hasOneKey && !attempts.isKeyless && isTableRefusal(refusal);
    return isWrite && attempts.isUncertain && !isStored ? unknownOutcome(refusal) : refusal;
  }

  /** Make one attempt, alone or in a batch, and return the verdict on it. */
  async #attempt(endpoint, call, ms) {
    const body = call.body && JSON.stringify(call.body());
    const request = { endpoint, call, ms, began: new Moment(), body, key: keyOf(call), token: undefined };
    try {
      request.token = await this.#token();
    } catch (error) {
      return { why: `there is no access token: ${error?.message}` };
    }
    const hostName = this.#hostNames.get(endpoint);
    const fallback = call.mayUseLastAddress && hostName?.mayNeedLastAddress ? hostName : undefined;
    const sendAlone = (leftMs) => this.#sendAlone(request, leftMs, fallback);
    const isBatched = !fallback && this.#batcher.accepts(request);
    const verdict = await (isBatched ? this.#batcher.send(request, sendAlone) : sendAlone(ms));
    if (verdict.hasNoResponse) hostName?.noteFailure(verdict.cause);
    // The Location of a redirect repeats the path, and so the lock's secret.
    const why = call.secret ? verdict.why?.replaceAll(call.secret, "…") : verdict.why;
    return { ...verdict, token: request.token, why };
  }

  /** `fallback` is the endpoint's HostName, if the request may go to its last address. */
  async #sendAlone(request, ms, fallback) {
    const { endpoint, call, body } = request;
    const { method, signal, attempts } = call;
    const headers = headersOf(request, call.headers);
    signal?.throwIfAborted();
    // Not AbortSignal.any: Node.js 20 lets the garbage collector take a timeout signal out of it.
    const stop = new AbortController();
    const abort = () => stop.abort(new Error(noResponse(ms)));
    const timer = setTimeout(abort, Math.min(ms, TIMER_MS_MAX));
    signal?.addEventListener("abort", abort);
    try {
      const options = { method, headers, body, redirect: "manual", signal: stop.signal };
      const dispatcher = fallback && (await fallback.fallbackDispatcher(Math.min(LOOKUP_MS, ms / 2), stop.signal));
      if (dispatcher) options.dispatcher = dispatcher;
      const response = await fetch(endpoint + call.path, options);
      const text = await response.text();
      return { ...verdictOf(response, text, method, call.isExpected), text };
    } catch (error) {
      attempts.isUncertain ||= signal?.aborted === true;
      signal?.throwIfAborted();
      if (stop.signal.aborted) dropPools(this.#endpoints);
      return failureOf(error);
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", abort);
    }
  }
}

// Holding

/** A group lasts as long as its earliest lock. */
const shortestMs = (leases) => 1000 * Math.min(...leases.map((lease) => lease.timeout));

/** A request that a later call repeats if its outcome is unknown. Until then, it keeps its slot. */
const newRepeatableRequest = () => ({ attempts: new Attempts(), numbered: new NumberedKey(), outlivesCall: true });

/** Send a request about a whole hold: the lock, or the group. */
function askAbout(gorilla, { leases: [lease], group }, method, query, options, internal) {
  const path = (group ? groupPath(group) : leasePath(lease)) + query;
  const secret = group ?? lease.token;
  const lane = method === "PUT" ? EXTENSIONS : OTHER_WRITES;
  // A batch has no groups.
  const more = { secret, mayDropKey: () => true, mayUseLastAddress: true, lane: group ? undefined : lane };
  return gorilla.ask(method, path, { ...options, [INTERNAL]: { ...internal, ...more } });
}

/** One extension of a hold, which replaces its secret. Until a response is definite, it can be sent again. */
class Extension {
  #timeout;
  #request = newRepeatableRequest();

  constructor(timeout) {
    this.#timeout = timeout;
  }

  get attempts() {
    return this.#request.attempts;
  }

  async send(gorilla, hold, limits) {
    const isKnown = (one) => hold.leases.some((lease) => isSameHold(one, lease));
    const isExpected = (body) =>
      hold.group ? isGroup(body) && (hold.isPartOfGroup || body.locks.every(isKnown)) : isKnown(body);
    const options = { body: () => ({ timeout: this.#timeout, leaveGroup: hold.leavesGroup }), ...limits };
    for (let tries = 0; ; tries++) {
      try {
        return await askAbout(gorilla, hold, "PUT", "", options, { ...this.#request, isExpected });
      } catch (error) {
        const refusal = refusalIn(error);
        if (refusal?.code !== "timeout_too_short" || tries > RESOURCES_MAX) throw error;
        // That is the time of one lock. It confirms nothing: another lock, or the session, may end earlier.
        [this.#timeout, this.#request] = [refusal.problem.remaining + 0.001, newRepeatableRequest()];
      }
    }
  }
}

/** Extend a grant so that no earlier secret releases it, not even that of a group which a single lock came with. */
async function replaceSecrets(gorilla, grant, timeout, limits) {
  const extend = (more) => new Extension(timeout).send(gorilla, { ...holdOf(grant), ...more }, limits);
  if (grant.group) return extend();
  try {
    return await extend({ leavesGroup: true });
  } catch (error) {
    const refusal = refusalIn(error);
    if (refusal?.code !== "upgrade_unfinished" && !rejectsField(refusal, "leaveGroup")) throw error;
    // In an older cluster, the lock stays in its group, whose secret has to be replaced too. This is safe after an
    // unanswered attempt: both requests need the old secret and replace it, so only one can extend this lock.
    return extend({ group: groupOfLease(grant), isPartOfGroup: true });
  }
}

const SUCCEEDED = "?outcome=succeeded";
const NOT_STARTED = "?started=false"; // the hold doesn't count as an attempt
const FAILED = "?failed=true"; // nodes of 0.2 know no other outcome, and those of 0.1 ignore it

const isSameEnding = (first, second) =>
  first.query === second.query && JSON.stringify(first.checkpoint) === JSON.stringify(second.checkpoint);

export class Lock {
  #gorilla;
  #acquisition;
  #abandon;
  #noteEnd;
  #liveLocks; // of its client
  #deadlineMs;
  #leases; // the locks with their secrets, as of the last extension
  #group; // the secret of a group
  #leaseMs; // what was given, counted from #sent
  #sent;
  #earlierLeftMs = () => Number.NEGATIVE_INFINITY; // by the best of the confirmations before that one
  #granted = new Moment();
  #failure; // the text of a failed release
  #loss; // the LockLost, once it is lost
  #isOver = false; // it is lost, or its release has begun
  #aborting = new AbortController();
  #wake; // ends the pause before the next extension
  #cancelling = new AbortController(); // ends the background extension that is in flight
  #reject;
  #expiry;
  #extension; // the request that has no definite response yet
  #extending; // the background extension, until it has succeeded or is given up
  #ending; // how the program last tried to release it
  #release; // the latest release request
  #releasing; // resolves when all releases so far have ended; they take turns
  #mayBeReleased = false; // an earlier, different release request has an unknown outcome
  #isGone = false; // the cluster has said that the secret holds nothing
  #isReleased = false;
  #isUnattended = false; // the program has had the result of its release, which the client now repeats
  #unreported; // the ending that such a repetition has confirmed, until the program calls for it again
  #sequence = 0; // of the latest save that was begun
  #savedSequence = 0;

  static {
    runBlock = (lock, work) => lock.#runBlock(work);
    hasSecret = async (lock, token) => {
      await waitAtMost(IN_FLIGHT_MS, lock.#extending);
      return lock.remaining() > 0 && lock.#leases.some((lease) => lease.token === token);
    };
  }

  constructor(gorilla, grant, acquisition, { abandon, noteEnd, liveLocks }, deadlineMs) {
    const { first, leases, group, leaseMs, sent, checkpoint } = grant;
    this.#gorilla = gorilla;
    this.#acquisition = acquisition;
    this.#abandon = abandon;
    this.#noteEnd = noteEnd;
    this.#liveLocks = liveLocks.add(this);
    this.#deadlineMs = deadlineMs;
    this.resource = first.resource;
    this.resources = Object.freeze(leases.map((lease) => lease.resource));
    this.owner = first.owner;
    this.fencingToken = first.fencingToken;
    this.fencingTokens = Object.freeze(Object.fromEntries(leases.map((one) => [one.resource, one.fencingToken])));
    this.onceFor = acquisition.body.onceFor ?? first.onceFor;
    this.label = first.onceFor ?? this.onceFor; // nodes before 0.4 don't repeat the label
    this.dueAt = first.dueAtMs === undefined ? undefined : new Date(first.dueAtMs);
    this.checkpoint = checkpoint;
    this.checkpointIsCurrent = this.label !== undefined && first.checkpointLabel === this.label;
    this.checkpointSavedBy = first.checkpointSavedBy;
    this.checkpointSavedAt = first.checkpointSavedAt;
    /** Rejects with LockLost when the lock is lost; never resolves. */
    this.lost = new Promise((_, reject) => (this.#reject = reject));
    this.lost.catch(() => undefined); // who does not look at it is not told twice
    [this.#leases, this.#group, this.#leaseMs, this.#sent] = [leases, group, leaseMs, sent];
    // A grant that is over on arrival is left to the undo, which knows whether others may use it.
    if (this.#leftMs <= 0) this.#isGone = true;
    this.#watch();
    this.#keepAlive();
  }

  /** Aborted, with LockLost as its reason, when the lock is lost. */
  get signal() {
    return this.#aborting.signal;
  }

  /** Seconds in which nobody else can have the lock, counted from when the request was sent. */
  remaining() {
    // A blocked thread has run no timers.
    if (!this.#isOver && this.#lifetimeLeftMs <= 0) {
      const why = `its maxLifetime of ${this.#acquisition.maxLifetime} s has passed`;
      this.#failure = `gorilla: ${why}.`;
      this.#lose(why, { keepsGroup: true }); // the work may use the rest of the lease to stop
    }
    if (!this.#isOver && this.#leftMs <= 0) this.#lose("it ran out");
    return this.#isOver ? 0 : Math.max(0, this.#leftMs) / 1000;
  }

  /** Whether the cluster has confirmed a `release` or `finish`. */
  get isReleased() {
    return this.#isReleased;
  }

  /** Release the lock. Whether that is sure; after false, the client goes on trying in the background. */
  async release(options) {
    const { failure, failed = failure !== undefined } = optionsOf(options, { failed: ANYTHING, failure: STRING });
    if (!this.#loss) this.#failure = failure ?? this.#failure;
    try {
      await this.#end({ query: failed ? FAILED : "", needsAll: !failed });
      return true;
    } catch (error) {
      if (!(error instanceof GorillaError)) throw error;
      return false;
    }
  }

  /** Save a JSON value for the next holder; null removes it. A lock that is lost saves nothing. */
  async saveCheckpoint(checkpoint) {
    const body = this.#numbered(jsonCopy("checkpoint", checkpoint));
    const left = countdown(this.#deadlineMs);
    for (;;) {
      this.#requireHeld();
      const { token } = this.#leases[0];
      try {
        return await this.#save(body, "", { deadline: left() });
      } catch (error) {
        const code = refusalIn(error)?.code;
        if (code === "checkpoint_outdated" && body.sequence < this.#sequence) return;
        if (code !== "lock_not_found") throw error;
        // A save must not hold up an extension, so one may have replaced the token meanwhile.
        if (!(await waitAtMost(left(), this.#extending))) {
          const why = "the checkpoint's token may be outdated, and the extension that replaces it got no response";
          throw error instanceof OutcomeUnknown ? error : new Unavailable(why);
        }
        if (this.#leases[0].token === token && !this.#isOver) this.#lose(refusalIn(error).message);
      }
    }
  }

  /** Release it after work that succeeded, which makes its label done. Rejects unless that is sure. */
  async finish(options) {
    optionsOf(options, { checkpoint: ANYTHING });
    const checkpoint = options?.checkpoint === undefined ? undefined : jsonCopy("checkpoint", options.checkpoint);
    if (checkpoint !== undefined && this.#group) {
      throw new TypeError("checkpoint: for several locks, call saveCheckpoint() first");
    }
    await this.#end({ query: SUCCEEDED, checkpoint, needsAll: true });
  }

  async #runBlock(work) {
    const working = Promise.resolve().then(() => {
      this.#requireHeld();
      return work(this);
    });
    let value;
    try {
      value = await Promise.race([working, this.lost]);
    } catch (error) {
      const failure = this.#failure ?? describeError(error, this.#acquisition.failureMessage);
      const release = () => this.release({ failure });
      // Work that outlives its lock keeps whatever is left of the lease, and a policy's lockDelay.
      if (this.#loss) working.then(release, release);
      else await release();
      await waitAtMost(IN_FLIGHT_MS, this.#releasing); // for the rest of a group
      throw error;
    }
    // If a release within the work has failed, this repeats it.
    const ending = this.#ending ?? { query: this.onceFor === undefined ? "" : SUCCEEDED, needsAll: true };
    try {
      await this.#end(ending);
    } catch (error) {
      if (this.#isReleased && error instanceof LockLost) return value;
      if (error instanceof LockLost || ending.query === SUCCEEDED) throw error;
      warn(
        `${this.resources.join(", ")} could not be released, and may stay held until its lease ends: ${error.message}`,
      );
    }
    return value;
  }

  /** Stop extending, and release. Rejects unless the cluster confirms that it was held until now. */
  #end(ending) {
    this.remaining();
    this.#stop();
    this.#ending = ending;
    return this.#queueEnd(ending).catch((error) => {
      if (!this.#isReleased) this.#abandon(() => this.#repeatRelease());
      throw error;
    });
  }

  /** Resolve to whether the release is confirmed. Reject if it is worth another try. */
  async #repeatRelease() {
    this.#isUnattended = true;
    try {
      await this.#queueEnd({ ...this.#ending, isRepetition: true });
    } catch (error) {
      if (!this.#isGone && !refusalIn(error)) throw error;
    }
    return this.#isReleased;
  }

  #queueEnd(ending) {
    const released = this.#endInTurn(ending, this.#releasing);
    this.#releasing = Promise.allSettled([this.#releasing, released]);
    if (!this.#isGone) this.#noteEnd(this.#releasing.then(() => this.#isReleased));
    return released;
  }

  async #endInTurn(ending, earlier) {
    const left = countdown(ending.query === SUCCEEDED && !ending.isRepetition ? this.#deadlineMs : RELEASE_MS);
    if (!(await waitAtMost(left(), earlier))) {
      throw this.#loss ?? new OutcomeUnknown("an earlier release has no response yet");
    }
    if (this.#isReleased) return this.#reportRepetition(ending);
    if (!this.#loss) {
      try {
        await this.#sendRelease(ending, left);
        this.#isReleased = true;
        this.#acquisition.isReleased = true;
        if (ending.isRepetition) this.#unreported = ending;
        else if (this.#acquisition.isUncertain) this.#abandon(); // a late copy of its request may still be granted
        return;
      } catch (error) {
        if (!this.#loss) throw error;
      }
    }
    // It is lost, but the cluster may still hold it, or the rest of its group.
    if (!this.#isGone) await this.#sendRelease({ query: FAILED }).catch(() => undefined);
    throw this.#loss;
  }

  /** A program that repeats its release succeeds once, even if the background was faster. */
  #reportRepetition(ending) {
    const done = this.#unreported;
    const isDone = done && (ending.query !== SUCCEEDED || isSameEnding(done, ending));
    if (!isDone || ending.isRepetition) throw new LockLost(this, "it was released");
    this.#unreported = undefined;
  }

  async #sendRelease({ query, checkpoint, needsAll }, left = countdown(RELEASE_MS)) {
    await this.#settleExtension(left);
    const earlier = this.#release;
    if (!earlier || !isSameEnding(earlier, { query, checkpoint })) {
      this.#mayBeReleased ||= earlier?.request.attempts.isUncertain ?? false;
      const body = checkpoint === undefined ? undefined : { ...this.#numbered(checkpoint), release: true };
      earlier?.request.numbered.freeSlot();
      this.#release = { query, checkpoint, body, request: newRepeatableRequest() };
    }
    const { body, request } = this.#release;
    const text = query === FAILED && this.label !== undefined && cleanFailureText(this.#failure ?? "");
    const headers = text ? { "Gorilla-Failure": encodeURIComponent(text) } : {};
    const mayBeReleased = () => this.#mayBeReleased || this.#acquisition.isUndone;
    try {
      // The cluster releases whatever is left of a group, so only an extension shows that all of it is held.
      if (needsAll && this.#group && !request.attempts.isUncertain) await this.#extend({ deadline: left() });
      if (body) await this.#save(body, query, { deadline: left() }, request);
      else await this.#ask("DELETE", query, { deadline: left() }, { ...request, headers, isExpected: null });
      this.#isGone = true;
    } catch (error) {
      const refusal = refusalIn(error);
      if (refusal?.code === "lock_not_found") {
        this.#isGone = true;
        if (error === refusal && !mayBeReleased()) throw this.#lose(refusal.message);
        // An earlier attempt may have released it. The hold is over, but its outcome may not be recorded.
        if (query === SUCCEEDED) throw unknownOutcome(refusal);
      } else {
        // The work is not complete without its outcome or checkpoint, but the lock must not stay held.
        if (error === refusal && query === SUCCEEDED) {
          this.#isReleased = await this.#sendRelease({ query: FAILED }).then(
            () => true,
            () => false,
          );
        }
        throw error;
      }
    }
  }

  /** Find out the present secret: an extension that is in flight, or got no response, replaces it. */
  async #settleExtension(left) {
    if (this.#extension) {
      // Without a key, only the response in flight has the new secret.
      const ms = this.#extension.attempts.isKeyless ? RELEASE_MS : IN_FLIGHT_MS;
      await waitAtMost(Math.min(ms, left()), this.#extending);
    }
    if (this.#extending) this.#cancelling.abort();
    const hasEnded = await waitAtMost(ATTEMPT_MS_MIN, this.#extending);
    if (this.#extension && !hasEnded) this.#extension.attempts.isUncertain = true;
    if (this.#extension?.attempts.isUncertain) await this.#extend({ deadline: left() });
    this.#extension = undefined;
  }

  /** Number a save by the clock, so that it also grows if another program has had this very hold. */
  #numbered(checkpoint) {
    this.#sequence = Math.max(this.#sequence + 1, Date.now() * 1000);
    return { checkpoint, sequence: this.#sequence };
  }

  async #save(body, query, limits, request) {
    const [lease] = this.#leases;
    const isExpected = (saved) =>
      isSameName(saved.resource, lease.resource) && saved.fencingToken === lease.fencingToken && "savedAt" in saved;
    const mayUseLastAddress = body.release === true;
    const internal = { ...request, isExpected, mayDropKey: () => true, mayUseLastAddress, secret: lease.token };
    const path = `${leasePath(lease)}/checkpoint${query}`;
    const { body: saved } = await this.#gorilla.ask("PUT", path, { body: () => body, ...limits, [INTERNAL]: internal });
    if (body.sequence < this.#savedSequence) return;
    const isRemoved = body.checkpoint === null;
    this.#savedSequence = body.sequence;
    this.checkpoint = isRemoved ? undefined : body.checkpoint;
    this.checkpointIsCurrent = !isRemoved && this.label !== undefined;
    this.checkpointSavedBy = isRemoved ? undefined : saved.savedBy;
    this.checkpointSavedAt = isRemoved ? undefined : saved.savedAt;
  }

  #ask(method, query, options, internal) {
    return askAbout(this.#gorilla, this.#hold, method, query, options, internal);
  }

  get #hold() {
    return { leases: this.#leases, group: this.#group };
  }

  #requireHeld() {
    this.remaining();
    if (this.#loss) throw this.#loss;
    if (this.#isOver) throw new LockLost(this, "it was released");
  }

  get #leftMs() {
    return Math.min(this.#leaseLeftMs, this.#lifetimeLeftMs);
  }

  get #leaseLeftMs() {
    return Math.max(this.#leaseMs - this.#sent.ago, this.#earlierLeftMs());
  }

  get #lifetimeLeftMs() {
    return 1000 * this.#acquisition.maxLifetime - this.#granted.ago;
  }

  #stop() {
    clearTimeout(this.#expiry);
    this.#isOver = true;
    this.#liveLocks.delete(this);
    this.#wake?.();
  }

  /** Pause until the hold is over, at most. An AbortSignal for this would cost a tenth of a short hold. */
  #pause(ms) {
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, Math.min(ms, TIMER_MS_MAX));
      this.#wake = () => resolve(clearTimeout(timer));
      if (this.#isOver) this.#wake();
    });
  }

  #watch() {
    clearTimeout(this.#expiry);
    const leftMs = 1000 * this.remaining();
    if (!this.#isOver) this.#expiry = setTimeout(() => this.#watch(), Math.min(leftMs, TIMER_MS_MAX));
  }

  /** Report the loss, once; return its error. */
  #lose(why, { keepsGroup = false } = {}) {
    if (!this.#loss) {
      const error = new LockLost(this, why);
      this.#loss = error;
      this.#stop();
      this.#cancelling.abort();
      if (!this.#isUnattended) {
        this.#aborting.abort(error);
        this.#reject(error);
      }
      if (!this.#isGone) this.#noteEnd();
      // The other locks of a group may last much longer.
      if (this.#group && !keepsGroup) this.release();
    }
    return this.#loss;
  }

  /** Extend after a third of the time; two more chances remain. */
  async #keepAlive() {
    for (;;) {
      const intervalMs = Math.min(this.#leaseMs, this.#acquisition.watchedMs) / 3;
      await this.#pause(Math.max(EXTENSION_GAP_MS, intervalMs - this.#sent.ago));
      if (this.remaining() === 0) return;
      this.#extending = this.#extendInBackground();
      await this.#extending;
    }
  }

  /** Try until the lease is over: only the cluster's word that the lock is gone ends it earlier. */
  async #extendInBackground() {
    for (let hasWarned = false; this.remaining() > 0; hasWarned = true) {
      const deadline = this.#leftMs;
      try {
        const attempt = Math.min(ATTEMPT_MS, deadline / 3);
        return await this.#extend({ deadline, attempt, signal: this.#cancelling.signal });
      } catch (error) {
        if (this.#isOver) return;
        if (!hasWarned) warn(`${this.resources.join(", ")} can't be extended: ${error.message}`);
        await this.#pause(Math.min(PAUSE_MS_MAX, Math.max(EXTENSION_GAP_MS, this.#leftMs / 3)));
      }
    }
  }

  /** Send an extension, or repeat the one without a definite response. */
  async #extend(limits) {
    this.#extension ??= new Extension(this.#acquisition.timeout);
    let response;
    try {
      response = await this.#extension.send(this.#gorilla, this.#hold, limits);
    } catch (error) {
      const refusal = refusalIn(error);
      if (error === refusal) this.#extension = undefined;
      if (refusal?.code !== "lock_not_found") throw error;
      // After an uncertain attempt, the hold may go on under a secret that never arrived.
      [this.#extension, this.#isGone] = [undefined, error === refusal];
      throw this.#lose(refusal.message);
    }
    this.#renew(response);
  }

  #renew({ body, sent }) {
    const leases = this.#group ? body.locks : [body];
    // remaining() must not rise again after the program could have seen 0.
    this.remaining();
    // No extension shortens a lease, but a slow one that a policy caps confirms less than is known.
    const now = new Moment(); // an older one would miss a sleep after the clock was set back
    const earlierMs = this.#leaseLeftMs;
    this.#earlierLeftMs = () => earlierMs - now.ago;
    [this.#leases, this.#group, this.#leaseMs, this.#sent] = [leases, body.group, shortestMs(leases), sent];
    this.#extension = undefined;
    const missing = this.resources.filter((name) => !leases.some((lease) => isSameName(lease.resource, name)));
    if (missing.length) throw this.#lose(`its group no longer holds ${missing.join(", ")}`);
    this.#watch();
  }
}
