// @ts-check
// Requests to the node. Addresses are relative, so that the page also works below a path of a proxy.

const PATIENCE_MS = 4000;
/** A node takes up to five seconds to search, to count or to ask its database. */
const LONG_PATIENCE_MS = 6000;
const KEPT_MS_MIN = 1500;
const KEPT_MS_MAX = 10000;
const ANSWERS_MAX = 40;

/** Why a request has no answer to show. Only a refusal has a `code`: without one, nobody knows what was done. */
class Failure extends Error {
  code = "";
  status = 0;
  isTimeout = false;
  /** Somebody else has signed in since it was sent. */
  isOutdated = false;
}

/** @type {(message: string, fields: Partial<Failure>) => Failure} */
const failureOf = (message, fields) => Object.assign(new Failure(message), fields);

/** @typedef {(key: string, value: unknown, context?: {source: string}) => unknown} Reviver */

/** A number of JavaScript would round a long id that somebody has stored, and show 4.10 as 4.1.
 * @type {Reviver} */
const withAllDigits = (_key, value, context) =>
  typeof value === "number" && context ? Reflect.get(JSON, "rawJSON")(context.source) : value;

/** Parses the state of a lock; what users have stored in it keeps its digits.
 * @param {string} text */
function parseLockState(text) {
  /** @type {LockStateBody[]} */
  const [state, exact] = [JSON.parse(text), JSON.parse(text, withAllDigits)];
  if (state.checkpoint) state.checkpoint.checkpoint = exact.checkpoint?.checkpoint;
  for (const [at, hold] of state.holders.entries()) hold.metadata = exact.holders[at].metadata;
  return state;
}

/** @type {<Answer>(path: string, how?: {patienceMs?: number, method?: string, body?: object, parse?: (text: string) => unknown}) => Promise<Answer>} */
async function ask(path, { patienceMs = PATIENCE_MS, method = "GET", body, parse = JSON.parse } = {}) {
  const token = caller.token;
  const headers = new Headers(Object.entries(authorization()));
  if (body) headers.set("Content-Type", "application/json");
  const signal = AbortSignal.timeout(patienceMs);
  let answer;
  let told;
  try {
    answer = await fetch(path, { method, headers, body: body && JSON.stringify(body), signal, cache: "no-store" });
    noteTime(answer);
    told = answer.ok
      ? parse(answer.status === 204 ? "null" : await answer.text())
      : await answer.json().catch(() => ({}));
  } catch {
    // The browser's own error has words for programmers, and a code that is not the node's.
    throw failureOf(signal.aborted ? "This node is not responding." : "This node can't be reached.", {
      isTimeout: signal.aborted,
    });
  }
  if (token !== caller.token) throw failureOf("Somebody else has signed in.", { isOutdated: true });
  if (answer.ok) return told;
  throw failureOf(told.detail || `The request failed with HTTP ${answer.status}.`, {
    code: told.code || "http",
    status: answer.status,
  });
}

/** The answer, or why there is none in time. Other failures concern the whole page, and are thrown.
 * @type {<Answer>(asked: Promise<Answer>) => Promise<Answer | Failure>} */
const orFailure = (asked) =>
  asked.catch((failure) => {
    if (failure instanceof Failure && failure.status !== 401 && (failure.code || failure.isTimeout)) return failure;
    throw failure;
  });

/** @type {(failure: Failure, what?: string) => HTMLElement} */
function whyNot(failure, what = "This") {
  if (!failure.code) return remark(`${what} can't be read: the node did not respond in time.`);
  // Of course nothing was done: whoever only looks should read what that means.
  const cause = failure.message.replace("Nothing was done: ", "");
  return remark(failure.code === "archive_unavailable" ? `${what} can't be read: ${cause}` : failure.message);
}

/** @type {<Answer>(asked: Promise<Answer>, show: (answer: Answer) => Parts) => Promise<Parts>} */
async function orWhyNot(asked, show) {
  const answer = await orFailure(asked);
  return answer instanceof Failure ? [whyNot(answer)] : show(answer);
}

/** @template Answer
 * @typedef {object} Recalled Has neither an answer nor a failure until the node has said something.
 * @property {Answer} [answer]
 * @property {Failure} [failure]
 * @property {number} [failingSince]
 * @property {Promise<void>} [asking]
 * @property {number} keptMs
 * @property {number} until
 * @property {string} version */

/** @type {Map<string, Recalled<unknown>>} */
const answers = new Map();

/** What is known of a path now. No view waits for it: the page is painted again when the answer comes.
 * What has just happened takes a moment to be in the database, so it is asked soon again, and then less often.
 * @type {<Answer>(path: string, how?: {everyMs?: number, version?: string, isFinal?: (answer: Answer) => boolean})
 *   => Recalled<Answer>}
 *   `version` is whatever makes the answer obsolete when it changes. A final answer is not requested again. */
function recalled(path, { everyMs, version = "", isFinal } = {}) {
  const known = answers.get(path) ?? { keptMs: 0, until: 0, version };
  answers.delete(path);
  answers.set(path, known);
  for (const oldest of [...answers.keys()].slice(0, -ANSWERS_MAX)) answers.delete(oldest);
  if (!known.asking && known.version !== version) Object.assign(known, { keptMs: 0, until: 0, version });
  if (!known.asking && Date.now() >= known.until) known.asking = renewAnswer(path, known, everyMs, isFinal);
  return /** @type {Recalled<never>} */ (known);
}

/** @type {(path: string, known: Recalled<unknown>, everyMs?: number, isFinal?: (answer: never) => boolean)
 *   => Promise<void>} */
async function renewAnswer(path, known, everyMs, isFinal) {
  try {
    const answer = await ask(path, { patienceMs: LONG_PATIENCE_MS });
    Object.assign(known, { answer, failure: undefined, failingSince: undefined });
    known.keptMs = everyMs ?? Math.min(Math.max(2 * known.keptMs, KEPT_MS_MIN), KEPT_MS_MAX);
    if (isFinal?.(/** @type {never} */ (answer))) known.keptMs = Number.POSITIVE_INFINITY;
  } catch (failure) {
    Object.assign(known, { answer: undefined, failure, failingSince: known.failingSince ?? now() });
    // A node of an earlier release will not learn the call soon.
    known.keptMs = known.failure?.status === 404 ? MINUTE_MS : KEPT_MS_MAX;
  }
  Object.assign(known, { asking: undefined, until: Date.now() + known.keptMs });
  paint();
  if (Number.isFinite(known.keptMs)) setTimeout(paint, known.keptMs + 10);
}

/** @param {string} path */
async function remembered(path) {
  const known = recalled(path);
  await known.asking;
  if (known.failure) throw known.failure;
  return known.answer;
}

/** @type {<Answer>(known: Recalled<Answer>, what: string, show: (answer: Answer) => Part) => Part} */
const whenKnown = ({ answer, failure }, what, show) =>
  answer ? show(answer) : failure ? whyNot(failure, what) : loading();

/** This node's address, for people and programs. */
const nodeAddress = () => new URL(".", location.href).href.replace(/\/$/, "");

/** The same view on another node, at the address that the members know it by.
 * @param {{name: string, http: string}} member */
const pageOf = ({ name, http }) =>
  link(`${/^https?:/.test(http) ? "" : `${location.protocol}//`}${http}/${location.hash}`, name);
