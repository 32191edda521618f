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

/** @typedef {Omit<OverviewBody, "holds" | "waiting" | "asOf" | "asOfMs"> & {waiting?: number, isPart?: boolean}} Overview */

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
function holderOf({ owner, reason, limit: requested = 1, limitInForce, holders = 1 }) {
  if (requested === 1 && holders === 1) return [named(owner), reason && [" · ", named(reason)]];
  if (requested === 1) return [`${figure(holders)} share it; `, named(owner), " was first"];
  const limit = limitInForce?.limit ?? requested;
  const seats = Array.from({ length: limit <= SEATS_MAX ? limit : 0 }, (_, at) =>
    element("i", at < holders ? "" : "free"),
  );
  return [seats.length > 0 && element("span", "seats", seats), `${figure(holders)} of ${figure(limit)} taken`];
}

/** @param {string} length The heading of the column with a length of time. */
const lockHeadings = (length) => [
  ["Lock", "name"],
  ["Holder", "who"],
  [length, "num"],
  ["Waiting", "num few"],
];

/** @type {(title: string, holds: HeldLockBody[], queues?: QueueBody[]) => HTMLElement} */
function lockTable(title, holds, queues) {
  const rows = withoutChoosers(firstHolds(holds), queues).map((hold) => ({
    key: hold.resource,
    cells: [lockLink(hold.resource), holderOf(hold), age(hold.createdAt), hold.waiting ? figure(hold.waiting) : ""],
  }));
  return table(title, lockHeadings("Held for"), rows);
}

/** @param {ConcernBody} concern */
const usualOf = ({ usualMin, usualMax }) =>
  usualMin !== undefined && usualMax !== undefined && range(usualMin, usualMax);

/** @param {Pick<RunBody, "outcome" | "exitCode" | "signal">} run */
const runEnd = (run) =>
  ({
    succeeded: "succeeded",
    failed: `failed${howItEnded(run)}`,
    lost: "lost its lock",
    unknown: "ended without an outcome",
  })[run.outcome];

/** @param {ConcernBody} concern */
function concernCard(concern) {
  const { kind, resource, owner, since, run, queue } = concern;
  const usual = kind === "overdue" && usualOf(concern);
  const what = run
    ? `The last run ${runEnd(run)}`
    : [kind === "silent" ? "No sign of life for " : "Held for ", age(since)];
  const next = queue
    ? ["First in the queue: ", named(queue.reason ?? queue.owner)]
    : run && ["Not done for ", dueTimeOf(run.label, run.atMs)];
  const beside = queue ? `${figure(queue.waiting)} waiting` : clock(since);
  const card = link(
    lockAddress(resource),
    element("span", "top", element("span", "lock", lockName(resource)), element("span", "", beside)),
    element("p", "", element("em", "", what), usual && `, usually ${usual}`, " · ", named(owner)),
    next && element("p", "", next),
  );
  return keyed(resource, element("li", "", card));
}

/** The concerns that are not also problems of jobs, and their number including those that the node did not list.
 * @param {Overview} found */
function lockConcerns({ concerns = [], concernCount = 0, jobs }) {
  if (!jobs) return { concerns, total: concernCount };
  const isCut = jobs.problems.length < problemCount(jobs.counts);
  const own = concerns.filter(
    ({ resource, kind }) => !(isCut && kind === "failed") && !jobs.problems.some((job) => job.resource === resource),
  );
  // Failed runs come last among the concerns.
  const unlisted = concerns.at(-1)?.kind === "failed" ? 0 : concernCount - concerns.length - jobs.counts.failed;
  return { concerns: own, total: own.length + Math.max(0, unlisted) };
}

/** @param {Overview} found */
const attentionCount = (found) => lockConcerns(found).total + (found.jobs ? problemCount(found.jobs.counts) : 0);

/** The rule is the node's. It gives no verdict without a leader, and none if it is of an earlier release.
 * @type {(found: Overview, cluster: ClusterBody) => Part} */
function concernsPart(found, cluster) {
  if (!isUpToDate(cluster)) {
    return element(
      "section",
      "",
      element("h1", "", "Locks, as last known to this node"),
      remark("This node can't tell which locks need attention right now."),
    );
  }
  const { concerns, total: lockCount } = lockConcerns(found);
  const concernCount = attentionCount(found);
  const jobProblems = concernCount - lockCount;
  // A node of 0.7.0, which lacks `unheldQueues`, examines only the holders that have waiters.
  const isJudged = found.concerns && found.unheldQueues && (found.jobs || !hasResults(cluster));
  if (!concernCount && found.waiting && !found.locks)
    return element("section", "", element("h1", "", `${count(found.waiting, "request is", "requests are")} waiting`));
  if (!concernCount && !isJudged) return element("h1", "", "Locks");
  if (!concernCount)
    return element(
      "section",
      "",
      element("h1", "", seenPrefixes() ? "None of your locks needs attention" : "No lock needs attention"),
      found.locks > 0 && remark("A long hold is noticed only if this node knows three earlier holds of its lock."),
    );
  const cards = [...concerns.map(concernCard), ...(found.jobs?.problems ?? []).map(jobCard)];
  const unlisted = concernCount - cards.length;
  const more = cards.splice(CONCERNS_SHOWN);
  const subjects = [lockCount && count(lockCount, "lock", "locks"), jobProblems && count(jobProblems, "job", "jobs")];
  shown.concernCount = concernCount;
  return element(
    "section",
    "",
    element("h1", "", `${subjects.filter(Boolean).join(" and ")} ${concernCount === 1 ? "needs" : "need"} attention`),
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
            " shows them for one prefix.",
            jobProblems > 0 && [" ", link(jobsAddress({ state: "problem" }), "Jobs"), " lists all such jobs."],
          ),
      ),
  );
}

/** A node of 0.7.0 lists only the queues of held locks.
 * @param {Overview} found */
const unlistedWaitsRemark = ({ waiting = 0 }) =>
  waiting > 0 && remark(count(waiting, "request is", "requests are"), " waiting for locks that are not listed here.");

/** @param {Overview} found */
function queuesPart(found) {
  const onCards = lockConcerns(found).concerns.slice(0, CONCERNS_SHOWN);
  const rows = queueRows(found);
  if (!rows.length) return !found.leaders?.length && unlistedWaitsRemark(found);
  const others = rows.filter((row) => row.isUnheld || !onCards.some((one) => one.resource === row.resource));
  return (
    others.length > 0 &&
    section(
      others.length < rows.length ? "Other queues" : "Queues",
      "longest queue first",
      queueTable(others.slice(0, ROWS_SHOWN)),
      others.length > ROWS_SHOWN && fold(listAddress({ sort: "waiting" }), "Show more"),
    )
  );
}

/** @type {(address: string, text: Part) => HTMLElement} */
const fold = (address, text) => Object.assign(link(address, text), { className: "fold" });

/** @param {PrefixUseBody[]} uses */
function firstPrefixes(uses) {
  const more = uses.length > PREFIXES_SHOWN && link(listAddress({}), "more");
  return uses.length > 0 && element("p", "tabs", uses.slice(0, PREFIXES_SHOWN).map(prefixTab), more);
}

/** @type {(found: Overview, uses: PrefixUseBody[]) => Part} */
function allLocksPart(found, uses) {
  const { locks, heldLongest, queues, leaders = [] } = found;
  const oldest = firstHolds(heldLongest).slice(0, ROWS_SHOWN);
  return section(
    locks === 1 ? "1 lock" : `All ${figure(locks)} locks`,
    "longest held first",
    firstPrefixes(uses),
    oldest.length > 0 && lockTable("Held longest", oldest, queues),
    leaders.map(({ prefix, locks }) =>
      fold(listAddress({ prefix }), [count(locks, "elected leader", "elected leaders"), " in ", named(prefix)]),
    ),
    fold(listAddress({}), "Show all by name"),
    partRemark(found),
  );
}

/** The history is not asked: that would take five queries for everybody who has the page open.
 * @type {(found: Overview, cluster: ClusterBody) => Part} */
function latelyPart({ mishaps, mishapsSince, jobs }, cluster) {
  /** @type {Recalled<IncidentsBody>} */
  const { answer, failure } = recalled(withQuery("api/v1/incidents", { limit: LISTED }), { everyMs: MINUTE_MS });
  const events = [...ofMishaps(mishaps ?? [], LISTED), ...(answer ? ofIncidents(answer) : [])];
  const recent = withRuns(events, jobs?.problems ?? []).filter((one) => one.ms > now() - DAY_MS);
  const since = mishapsSince && instant(mishapsSince) > now() - DAY_MS && mishapsSince;
  return section(
    "The last 24 hours",
    link("#/past", "all"),
    recent.length > 0 && timeline(recent, LATELY_SHOWN, false),
    !recent.length &&
      mishaps &&
      !since &&
      isUpToDate(cluster) &&
      remark("No lock was lost or force-released, and no run failed."),
    since && remark("This node's lock events only go back to ", clock(since), "."),
    (failure || answer?.source === "node" || (answer?.completeSinceMs ?? 0) > now() - DAY_MS) &&
      remark("Some cluster events may be missing."),
  );
}

/** @returns {Promise<Painter>} */
async function nowView() {
  const found = await askOverview({ limit: LISTED, leaders: "apart" });
  return (cluster) => {
    if (found instanceof Failure) return [element("h1", "", "Locks"), whyNot(found)];
    const summary = jobSummary(found, cluster);
    const uses = prefixUses(found.prefixes, freeLocks("", cluster));
    const none = seenPrefixes() ? "None of your locks is held" : "No lock is held";
    const isIdle = !found.locks && !found.waiting && !found.concerns?.length && !found.jobs?.problems.length;
    if (isIdle && isUpToDate(cluster)) {
      const hasJobs = found.jobs && jobCount(found.jobs.counts) > 0;
      const main = [
        uses.length > 0 && section("Recently used", "", firstPrefixes(uses)),
        !hasJobs && keyed("start", element("section", "", startParts())),
      ];
      return [summary, element("h1", "", none), columns(main, latelyPart(found, cluster))];
    }
    const main = [queuesPart(found), found.locks ? allLocksPart(found, uses) : section(none, "", firstPrefixes(uses))];
    return [summary, concernsPart(found, cluster), columns(main, latelyPart(found, cluster))];
  };
}
