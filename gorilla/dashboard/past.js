// @ts-check
// What happened: the timeline around a time, who led then, and who held what.

const ENTRIES_MAX = 100;
const LATEST_SHOWN = 20;
/** The history is usually a second or two behind. */
const BEHIND_MS_MAX = 10000;
/** Nodes store an incident when it is over, so a record may arrive this long after the requested time. */
const INCIDENT_LATE_MS = 10 * 60 * 1000;
const NO_HISTORY = "This cluster keeps no history: it has no database for it.";

/** An address has the whole instant, so that it means the same tomorrow and in another country.
 * @type {(at: number | string, prefix?: string | null) => string} */
const pastAddress = (at, prefix) =>
  withQuery("#/past", { at: typeof at === "number" ? utcStamp(at) : at, prefix }).replace(/%3A/g, ":");

/** @type {(typed: string, prefix: string) => HTMLElement} */
function pastForm(typed, prefix) {
  const how = { autocomplete: "off", maxLength: 255 };
  const at = Object.assign(element("input"), {
    ...how,
    name: "at",
    value: typed,
    placeholder: "03:12, or yesterday 22:10",
  });
  const begins = Object.assign(element("input"), { ...how, name: "prefix", value: prefix, placeholder: "any" });
  const fields = [element("label", "", `Time (${zoneName()})`, at), element("label", "", "Lock begins with", begins)];
  const form = element("form", "line", fields, element("button", "main", "Show"));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    location.hash = pastAddress(readTime(at.value, clocks.isUtc) ?? at.value.trim(), begins.value);
  });
  return keyed(zoneName(), form);
}

/** As it is typed. In the hour that summer time repeats, that takes the offset.
 * @param {number} ms */
const typedTime = (ms) =>
  readTime(written(ms), clocks.isUtc) === ms ? written(ms) : `${written(ms)} ${offsetName(ms)}`;

/** Whether the history has everything up to `to`, or all but the last seconds.
 * @type {(cluster: ClusterBody, page: HistoryBody, to: number) => boolean} */
function isWrittenUpTo(cluster, { completeUpTo: complete }, to) {
  if (!complete) return false;
  // A node that is not up to date can't tell how far the history is behind.
  if (!isUpToDate(cluster)) return instant(complete.at) >= to;
  return !complete.behind || instant(complete.at) >= Math.min(to, now() - BEHIND_MS_MAX);
}

/** @type {(cluster: ClusterBody, to: number) => (page: HistoryBody) => boolean} */
const areEntriesFinal = (cluster, to) => (page) => to < now() - BEHIND_MS_MAX && isWrittenUpTo(cluster, page, to);

/** @type {(cluster: ClusterBody, to: number) => (page: IncidentsBody) => boolean} */
const areIncidentsFinal = (cluster, to) => (page) =>
  page.source === "database" && isUpToDate(cluster) && to < now() - INCIDENT_LATE_MS;

/** The time from which the history is complete; 0 if it is from the beginning.
 * @param {HistoryBody} [page] */
const horizonOf = (page) => page?.sinceMs ?? (page?.since ? instant(page.since) : 0);

/** Asks for all that belongs on the timeline. Each kind has its own query, so that no flood buries a forced release.
 * @param {ClusterBody} cluster
 * @param {{limit: number, prefix: string, from?: string, to?: string}} query
 * @param {number} to */
function troublesOf(cluster, query, to) {
  /** @type {Record<string, string>[]} */
  const kinds = [{ ended: "forced" }, { ended: "expired" }, { ended: "session" }, { kind: "wait" }];
  if (hasResults(cluster)) kinds.push({ outcome: "failed" });
  /** @type {Recalled<HistoryBody>[]} */
  const pages = cluster.history.configured
    ? kinds.map((kind) =>
        recalled(withQuery("api/v1/history", { ...query, ...kind }), { isFinal: areEntriesFinal(cluster, to) }),
      )
    : [];
  /** @type {Recalled<IncidentsBody>} */
  const incidents = recalled(withQuery("api/v1/incidents", query), { isFinal: areIncidentsFinal(cluster, to) });
  const all = [...pages, incidents];
  return {
    happenings: [
      ...pages.flatMap(({ answer }) => (answer ? ofPage(answer) : [])),
      ...(incidents.answer ? ofIncidents(incidents.answer) : []),
    ],
    isLoading: all.some(({ answer, failure }) => !answer && !failure),
    // A node of 0.1.0 knows of no incidents.
    failure: all.find(({ failure }) => failure && failure.status !== 404)?.failure,
    isCut: pages.some(({ answer }) => answer?.cursor),
    isOnlyOfNode: incidents.answer?.source === "node",
    history: pages[0]?.answer,
    since: Math.max(0, ...pages.map(({ answer }) => horizonOf(answer))),
    incidentsSince: incidents.answer?.completeSinceMs ?? 0,
    // A node of 0.3.0, which lacks this field, does not report what was pruned.
    isPruningUnknown: pages.some(({ answer }) => answer && answer.missingMigration === undefined),
  };
}

/** The jobs whose runs belong on the timeline; only a node that is up to date can tell which were missed.
 * @type {(cluster: ClusterBody, prefix: string) => Partial<Recalled<JobListBody>>} */
const recentJobs = (cluster, prefix) =>
  hasResults(cluster) && isUpToDate(cluster)
    ? recalled(withQuery("api/v1/jobs", { prefix, limit: JOBS_PER_PAGE, consistency: "stale" }))
    : {};

/** @type {(jobs: Partial<Recalled<JobListBody>>) => Part} */
function missedRunsRemark({ answer, failure }) {
  if (failure) return failure.status !== 404 && remark("Missed runs can't be read now.");
  const which = answer?.cursor ? `the first ${JOBS_PER_PAGE} jobs, worst first` : "each job";
  const isCut = answer?.cursor || answer?.jobs.some((job) => job.runs.length >= STRIP_RUNS);
  return isCut && remark(`Missed runs are shown from the last ${STRIP_RUNS} runs of ${which}. A job's page has more.`);
}

/** The abnormal ends that the node itself remembers, as on the first view, and what limits them.
 * @type {(prefix: string, from: number) => {happenings: Happening[], note: Part}} */
function rememberedEnds(prefix, from) {
  /** @type {Recalled<OverviewBody>} */
  const known = recalled(withQuery("api/v1/overview", { prefix, limit: ENTRIES_MAX }));
  return {
    happenings: ofMishaps(known.answer?.mishaps ?? [], ENTRIES_MAX).filter((one) => one.ms >= from),
    note: whenKnown(known, "This node's lock events", ({ mishapsSince }) =>
      remark(
        `Lost, forced and failed holds come from this node's memory: at most the latest ${ENTRIES_MAX} of each kind`,
        mishapsSince && [", since ", clock(mishapsSince)],
        ".",
      ),
    ),
  };
}

/** @param {number} since */
const horizonNote = (since) =>
  element("p", "note", "The history begins at ", clock(since, true), ". Earlier holds and incidents are not known.");

/** @type {(cluster: ClusterBody, at: number | null, prefix: string) => Part} */
function troublesPart(cluster, at, prefix) {
  const to = at === null ? Number.POSITIVE_INFINITY : at + AROUND_MS;
  const within = at === null ? {} : { from: utcStamp(at - AROUND_MS), to: to < now() ? utcStamp(to) : undefined };
  const { history, ...found } = troublesOf(cluster, { limit: ENTRIES_MAX, prefix, ...within }, to);
  const from = at === null ? 0 : at - AROUND_MS;
  const jobs = recentJobs(cluster, prefix);
  const ofNode = !cluster.history.configured || found.failure ? rememberedEnds(prefix, from) : null;
  const happenings = withRuns([...(ofNode?.happenings ?? []), ...found.happenings], jobs.answer?.jobs ?? []).filter(
    (one) => one.ms <= to && (!one.label || one.ms >= from),
  );
  const begins = from < found.since && found.since;
  const complete = history?.completeUpTo;
  const isWritten = history && isWrittenUpTo(cluster, history, to);
  const isRead = !found.isCut && !found.isLoading && !found.failure && !found.isPruningUnknown;
  const isWhole = isWritten && isRead && !history.gaps.length && !history.missingMigration;
  const period = at !== null && [
    "from ",
    clock(at - AROUND_MS),
    " to ",
    clock(Math.min(to, now())),
    `, ${offsetName(at)}`,
  ];
  return section(
    "Timeline",
    period || "newest first",
    begins && horizonNote(begins),
    found.isPruningUnknown &&
      element("p", "note", "This node's release does not report how far the history was pruned."),
    history?.missingMigration &&
      element("p", "note", "Run ", element("code", "", "gorillad migrate"), `: ${history.missingMigration}.`),
    history?.gaps.map((gap) =>
      element("p", "note", "Events are missing from ", clock(gap.from, true), " to ", clock(gap.to, true), "."),
    ),
    happenings.length > 0 && timeline(happenings, Number.POSITIVE_INFINITY, true),
    isWhole &&
      !happenings.some((one) => one.resource) &&
      (!begins || begins < to) &&
      element(
        "p",
        "",
        `${begins ? "Since then, no" : "No"} lock was lost or force-released, no run failed, and no wait was unsuccessful.`,
        prefix && [" Only locks that begin with ", named(prefix), " were examined."],
      ),
    found.isCut &&
      remark(`Only the latest ${ENTRIES_MAX} of each kind were read. Enter a time or a prefix to see others.`),
    missedRunsRemark(jobs),
    found.isLoading && loading(),
    found.failure && whyNot(found.failure, "The history"),
    !cluster.history.configured && remark(NO_HISTORY),
    ofNode?.note,
    found.isOnlyOfNode && remark("Cluster events are limited to those this node has seen since it started."),
    !found.isOnlyOfNode &&
      Math.max(from, found.since) < found.incidentsSince &&
      remark("Elections, lost members and deadlocks are known only from ", clock(found.incidentsSince, true), "."),
    complete &&
      found.since < to &&
      !found.isPruningUnknown &&
      remark(
        "The history is complete ",
        begins && ["from ", clock(begins, true), " "],
        "up to ",
        clock(complete.at, true),
        ".",
      ),
    history && !complete && remark("Nothing has been written to the history yet."),
  );
}

/** @type {(cluster: ClusterBody, at: number) => Parts[number]} */
function leaderAt(cluster, at) {
  /** @type {Recalled<IncidentsBody>} */
  const { answer } = recalled(withQuery("api/v1/incidents", { kind: "election", limit: 1, to: utcStamp(at) }), {
    isFinal: areIncidentsFinal(cluster, at),
  });
  const election = answer?.incidents[0];
  if (!election) return answer && "The cluster's state at this time is not known.";
  // It may not have led any more: an outage is on record only when it is over, and only if a node saw it.
  return election.lastAtMs > at
    ? "There was no leader."
    : [named(election.leader ?? ""), " was the most recently elected leader."];
}

/** @param {HoldEntryBody} hold */
const heldRow = (hold) => [
  lockLink(hold.resource),
  [
    named(hold.owner),
    hold.reason && [" · ", worded(hold.reason)],
    endOf(hold) && [" · ", endOf(hold)],
    foldedFailure(hold.failure),
  ],
  clock(hold.grantedAt, true),
  lengthOf(hold),
];

/** @type {(cluster: ClusterBody, at: number | null, prefix: string) => Part} */
function heldPart(cluster, at, prefix) {
  const limit = at === null && !prefix ? LATEST_SHOWN : ENTRIES_MAX;
  const isOver = areEntriesFinal(cluster, at ?? Number.POSITIVE_INFINITY);
  // Of a time that is over, only the end of a hold that still runs can change.
  const isFinal = (/** @type {HistoryBody} */ page) => isOver(page) && page.entries.every((one) => one.endedAt);
  const everyMs = at !== null && at < now() - MINUTE_MS ? MINUTE_MS : undefined;
  /** @type {Recalled<HistoryBody>} */
  const known = recalled(withQuery("api/v1/history", { limit, prefix, at: at === null ? "" : utcStamp(at) }), {
    isFinal,
    everyMs,
  });
  const { answer } = known;
  if (!answer) return null;
  const holds = holdsOf(answer);
  const isPruned = at !== null && at < horizonOf(answer);
  // The timeline says why.
  if (isPruned && !holds.length) return null;
  return section(
    at === null ? "Latest holders" : ["Held at ", clock(at, true)],
    isPruned ? "only what is left in the history" : "",
    holds.length
      ? table(
          "Held",
          [
            ["Lock", "name"],
            ["Holder and outcome", "text"],
            ["From", "when"],
            ["Held for", "num"],
          ],
          holds.map(heldRow),
        )
      : remark("The history has no record of a held lock."),
    answer.cursor && remark(`Only the latest ${limit} are shown. Enter a prefix to see others.`),
  );
}

/** @type {(at: Place) => Promise<Painter>} */
async function pastView({ query }) {
  const text = query.get("at") ?? "";
  const prefix = query.get("prefix") ?? "";
  // Addresses of earlier releases have no zone, and mean UTC.
  const at = readTime(text, true);
  if (at !== null && text !== utcStamp(at)) history.replaceState(history.state, "", pastAddress(at, prefix));
  return (cluster) => {
    const form = pastForm(at === null ? text : typedTime(at), prefix);
    if (text && at === null) {
      return [
        form,
        element(
          "p",
          "bad",
          "This is not a valid time. Enter 03:12, yesterday 22:10, 2026-05-04 03:12, or 03:12+01:00 for another zone.",
        ),
      ];
    }
    if (at !== null && at - SKEW_MS_MIN > now()) return [form, element("p", "bad", "This time is in the future.")];
    const utc = at !== null && offsetMs(at) !== 0 && ` (${utcStamp(at).slice(11, 16)} UTC)`;
    return [
      form,
      at !== null && element("section", "", element("p", "lead", bold(written(at)), utc, ". ", leaderAt(cluster, at))),
      troublesPart(cluster, at, prefix),
      cluster.history.configured && heldPart(cluster, at, prefix),
    ];
  };
}
