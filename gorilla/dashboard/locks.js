// @ts-check
// The first view: which locks need a look, what is waited for and held longest, and what went wrong lately.

const PAGE_MAX = 1000;
const CONCERNS_SHOWN = 6;
const PREFIXES_SHOWN = 6;
const ROWS_SHOWN = 8;
const SEATS_MAX = 12;
const LATELY_SHOWN = 6;
/** The length of the lists of an overview. */
const LISTED = 16;

/** Until when a call is not tried again, by its path. @type {Map<string, number>} */
const unknownCalls = new Map();

/** A node of 0.1.0, behind the same load balancer, only lists locks. So does one that is still counting them.
 * @type {<Answer>(path: string, otherwise: () => Promise<Answer>) => Promise<Answer>} */
async function askOr(path, otherwise) {
  const [call] = path.split("?");
  if (Date.now() < (unknownCalls.get(call) ?? 0)) return otherwise();
  try {
    return await ask(path, { patienceMs: LONG_PATIENCE_MS });
  } catch (failure) {
    if (!(failure instanceof Failure) || (failure.status !== 404 && failure.code !== "overloaded")) throw failure;
    if (failure.status === 404) unknownCalls.set(call, Date.now() + MINUTE_MS);
    return otherwise();
  }
}

/** @type {(prefix?: string) => Promise<LockListBody>} */
const firstLocks = (prefix) => ask(withQuery("api/v1/locks", { prefix, limit: PAGE_MAX, consistency: "stale" }));

/** The first hold of each lock.
 * @param {HeldLockBody[]} holds */
function firstHolds(holds) {
  const seen = new Set();
  return holds.filter(({ resource }) => !seen.has(resource) && seen.add(resource));
}

/** @typedef {Omit<OverviewBody, "holds" | "waiting" | "asOf" | "asOfMs"> & {isPart?: boolean}} Overview */

/** @type {(prefix: string) => Promise<Overview>} */
async function countedHere(prefix) {
  const { locks, cursor } = await firstLocks(prefix);
  const first = firstHolds(locks);
  return {
    locks: first.length,
    mostWaited: first.filter((hold) => hold.waiting).sort((one, other) => (other.waiting ?? 0) - (one.waiting ?? 0)),
    heldLongest: [...first].sort((one, other) => one.fencingToken - other.fencingToken),
    prefixes: [],
    isPart: cursor !== null,
  };
}

/** @type {(query: {prefix?: string, limit?: number, leaders?: string}) => Promise<Overview | Failure>} */
async function askOverview(query) {
  const path = withQuery("api/v1/overview", query);
  const found = await orFailure(askOr(path, () => countedHere(query.prefix ?? "")));
  // A node of 0.2.0, behind the same load balancer, refuses this parameter.
  const isUnknown = found instanceof Failure && found.status === 400 && query.leaders;
  return isUnknown ? askOverview({ ...query, leaders: undefined }) : found;
}

/** @param {Overview} found */
const partRemark = (found) => found.isPart && remark(`This node can only count the first ${figure(PAGE_MAX)} holds.`);

/** @param {HeldLockBody} hold */
function holderOf({ owner, reason, limit = 1, holders = 1 }) {
  if (limit === 1 && holders === 1) return [named(owner), reason && [" · ", named(reason)]];
  if (limit === 1) return [`${figure(holders)} share it; `, named(owner), " was first"];
  const seats = Array.from({ length: limit <= SEATS_MAX ? limit : 0 }, (_, at) =>
    element("i", at < holders ? "" : "free"),
  );
  return [seats.length > 0 && element("span", "seats", seats), `${figure(holders)} of ${figure(limit)} taken`];
}

/** @typedef {{heading: string, of: (hold: HeldLockBody) => Part}} LengthColumn */

/** @type {LengthColumn} */
const HELD_FOR = { heading: "Held for", of: (hold) => age(hold.createdAt) };

/** @type {(title: string, holds: HeldLockBody[], length?: LengthColumn) => HTMLElement} */
function lockTable(title, holds, length = HELD_FOR) {
  const rows = firstHolds(holds).map((hold) => ({
    key: hold.resource,
    cells: [lockLink(hold.resource), holderOf(hold), length.of(hold), hold.waiting ? figure(hold.waiting) : ""],
  }));
  return table(
    title,
    [
      ["Lock", "name"],
      ["Holder", "who"],
      [length.heading, "num"],
      ["Waiting", "num few"],
    ],
    rows,
  );
}

/** @param {ConcernBody} concern */
const usualOf = ({ usualMin, usualMax }) =>
  usualMin !== undefined && usualMax !== undefined && range(usualMin, usualMax);

/** @param {RunBody} run */
const runEnd = (run) =>
  ({ succeeded: "succeeded", failed: `failed${howItEnded(run)}`, lost: "lost its lock", unknown: "ended" })[
    run.outcome
  ];

/** @param {ConcernBody} concern */
function concernCard(concern) {
  const { kind, resource, owner, since, run, queue } = concern;
  const usual = kind === "overdue" && usualOf(concern);
  const what = run
    ? `The last run ${runEnd(run)}`
    : [kind === "silent" ? "No sign of life for " : "Held for ", age(since)];
  const next = queue
    ? ["First in the queue: ", named(queue.reason ?? queue.owner)]
    : run && ["Not done for ", named(run.label)];
  const beside = queue ? `${figure(queue.waiting)} waiting` : clock(since);
  const card = link(
    lockAddress(resource),
    element("span", "top", element("span", "lock", lockName(resource)), element("span", "", beside)),
    element("p", "", element("em", "", what), usual && `, usually ${usual}`, " · ", named(owner)),
    element("p", "", next),
  );
  return keyed(resource, element("li", "", card));
}

/** The rule is the node's. It gives no verdict without a leader, and none if it is of an earlier release.
 * @type {(found: Overview, cluster: ClusterBody) => Part} */
function concernsPart({ concerns, concernCount = 0 }, cluster) {
  if (!isUpToDate(cluster)) {
    return element(
      "section",
      "",
      element("h1", "", "Locks, as this node knew them last"),
      remark("Which of them need a look can't be told now."),
    );
  }
  if (!concerns) return element("h1", "", "Locks");
  if (!concernCount)
    return element(
      "section",
      "",
      element("h1", "", seenPrefixes() ? "None of your locks needs a look" : "No lock needs a look"),
    );
  const cards = concerns.map(concernCard);
  const more = cards.splice(CONCERNS_SHOWN);
  const unlisted = concernCount - concerns.length;
  shown.note = `${count(concernCount, "needs", "need")} a look`;
  return element(
    "section",
    "",
    element("h1", "", `${count(concernCount, "lock needs", "locks need")} a look`),
    element("ul", "look", cards),
    more.length > 0 &&
      element(
        "details",
        "",
        element("summary", "fold", `${figure(more.length + unlisted)} more`),
        element("ul", "look", more),
        unlisted > 0 &&
          remark(
            `${figure(unlisted)} are not shown. `,
            element("code", "", "gorilla lock top --prefix"),
            " shows those of one prefix.",
          ),
      ),
  );
}

/** @param {Overview} found */
function queuesPart({ mostWaited, queues = [], concerns = [] }) {
  const others = mostWaited.filter(
    (hold) => !concerns.slice(0, CONCERNS_SHOWN).some((one) => one.resource === hold.resource),
  );
  /** @param {HeldLockBody} hold */
  function longestWait(hold) {
    const queue = queues.find((one) => one.resource === hold.resource);
    return queue && age(queue.since);
  }
  const more = others.splice(ROWS_SHOWN).length > 0;
  return (
    others.length > 0 &&
    section(
      others.length + Number(more) < mostWaited.length && concerns.length ? "Other queues" : "Queues",
      "most waited for first",
      lockTable("Most waited for", others, { heading: "Longest wait", of: longestWait }),
      more && fold(listAddress({ sort: "waiting" }), "Show more"),
    )
  );
}

/** @type {(address: string, text: Part) => HTMLElement} */
const fold = (address, text) => Object.assign(link(address, text), { className: "fold" });

/** @param {Overview} found */
function allLocksPart(found) {
  const { locks, prefixes, heldLongest, leaders = [] } = found;
  const more = prefixes.length > PREFIXES_SHOWN && link(listAddress({}), "more");
  const oldest = firstHolds(heldLongest).slice(0, ROWS_SHOWN);
  return section(
    locks === 1 ? "1 lock" : `All ${figure(locks)} locks`,
    "longest held first",
    prefixes.length > 0 && element("p", "tabs", prefixes.slice(0, PREFIXES_SHOWN).map(prefixTab), more),
    oldest.length > 0 && lockTable("Held longest", oldest),
    leaders.map(({ prefix, locks }) =>
      fold(listAddress({ prefix }), [count(locks, "elected leader", "elected leaders"), " in ", named(prefix)]),
    ),
    fold(listAddress({}), "Show all by name"),
    partRemark(found),
  );
}

/** Jobs that run once for each scheduled time, and how their last run ended.
 * @type {(cluster: ClusterBody, found: Overview) => Part} */
function jobsPart(cluster, { concerns = [] }) {
  if (!hasResults(cluster)) return null;
  const path = withQuery("api/v1/runs", { limit: ROWS_SHOWN, consistency: "stale" });
  /** @type {Recalled<RunsListBody>} */
  const { answer } = recalled(path, { everyMs: KEPT_MS_MAX, version: concerns.map((one) => one.resource).join() });
  if (!answer?.locks.length) return null;
  return section(
    "Scheduled jobs",
    "the last run of each",
    jobTable(answer.locks),
    answer.cursor && fold(listAddress({ sort: "jobs" }), "Show more"),
  );
}

/** @param {RunsBody[]} jobs */
function jobTable(jobs) {
  /** @param {RunBody} run */
  const told = (run) => [
    element("span", ["failed", "lost"].includes(run.outcome) ? "warn" : "", runEnd(run)),
    " · ",
    named(run.label),
    " · ",
    named(run.owner),
  ];
  const rows = jobs.map(({ resource, last, running }) => ({
    key: resource,
    cells: [
      lockLink(resource),
      running ? ["running · ", named(running)] : last && told(last),
      !running && last && clock(last.at),
    ],
  }));
  return table(
    "Scheduled jobs",
    [
      ["Lock", "name"],
      ["Last run", "who"],
      ["Ended", "num when"],
    ],
    rows,
  );
}

/** The history is not asked: for rare ends, it would go through all holds, for everybody who has the page open.
 * @type {(found: Overview, cluster: ClusterBody) => Part} */
function latelyPart({ mishaps, mishapsSince }, cluster) {
  /** @type {Recalled<IncidentsBody>} */
  const { answer, failure } = recalled(withQuery("api/v1/incidents", { limit: LISTED }), { everyMs: MINUTE_MS });
  const recent = [...ofMishaps(mishaps ?? [], LISTED), ...(answer ? ofIncidents(answer) : [])].filter(
    (one) => one.ms > now() - DAY_MS,
  );
  const since = mishapsSince && instant(mishapsSince) > now() - DAY_MS && mishapsSince;
  return section(
    "The last 24 hours",
    link("#/past", "all"),
    recent.length > 0 && timeline(recent, LATELY_SHOWN, false),
    !recent.length &&
      mishaps &&
      !since &&
      isUpToDate(cluster) &&
      remark("No lock was lost or forced away, and no run failed."),
    since && remark("Of locks, this node knows it only since ", clock(since), "."),
    (failure || answer?.source === "node") && remark("Of the cluster, it may not know everything."),
  );
}

/** @returns {Promise<Painter>} */
async function nowView() {
  const found = await askOverview({ limit: LISTED, leaders: "apart" });
  return (cluster) => {
    if (found instanceof Failure) return [element("h1", "", "Locks"), whyNot(found)];
    const jobs = jobsPart(cluster, found);
    const none = seenPrefixes() ? "None of your locks is held" : "No lock is held";
    if (!found.locks && !found.concerns?.length && isUpToDate(cluster)) {
      return [
        element("h1", "", none),
        columns(jobs ?? element("section", "", startParts()), latelyPart(found, cluster)),
      ];
    }
    const main = [queuesPart(found), found.locks ? allLocksPart(found) : section(none, ""), jobs];
    return [concernsPart(found, cluster), columns(main, latelyPart(found, cluster))];
  };
}
