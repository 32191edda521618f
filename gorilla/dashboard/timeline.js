// @ts-check
// One timeline of what went wrong with locks, jobs and nodes, the latest first. What is alike is folded.

const AROUND_MS = 10 * MINUTE_MS;
/** Up to so many locks of one prefix that fared alike get a line each. */
const NAMED_MAX = 3;
const SESSION_RAN_OUT = "its session ran out";
const WAIT_ENDS = new Map([
  ["timeout", "the wait timed out"],
  ["hung_up", "the connection was closed"],
  ["node_lost", "the node failed"],
  ["unclaimed", "the node did not respond"],
  ["replaced", "the owner sent a new request"],
  ["session_ended", "the session ended"],
  ["refused", "a pause, the job's attempts, a policy or a limit prevented the grant"],
  ["no_attempt", "the run before it had used the last attempt of the due time"],
]);
/** The end of a run gives its standbys their turns within this time. */
const TURN_MS_MAX = 5000;

/** @typedef {object} Happening
 * @property {number} ms
 * @property {string} kind Those of one kind may be folded.
 * @property {string} tone
 * @property {(who: Part, what: Part, due: Part) => Parts} words The first part is the headline.
 * @property {string} [owner]
 * @property {string} [machine] Only the runs that are listed with a job have one.
 * @property {string} [resource]
 * @property {string} [label] Of a job's run. Those of one job are folded however far apart they are.
 * @property {number} [dueMs]
 * @property {number} [startedMs]
 * @property {number} [fencingToken]
 * @property {string} [failure]
 * @property {number} [times]
 * @property {boolean} [isPartial] There were more than are known.
 * @property {boolean} [isCut] Earlier ones were not asked for. */

/** @param {{exitCode?: number, signal?: string}} run */
const howItEnded = ({ exitCode, signal }) => (signal ? ` (${signal})` : exitCode ? ` (exit code ${exitCode})` : "");

/** @typedef {Pick<HoldEntryBody, "endedBy" | "forcedBy" | "endReason" | "outcome" | "exitCode" | "signal">} End */

/** @type {(hold: End) => Pick<Happening, "kind" | "tone" | "words"> | null} */
function endOfHold(hold) {
  const { endedBy, forcedBy, endReason } = hold;
  if (endedBy === "forced") {
    const by = forcedBy ? named(forcedBy) : "somebody";
    return {
      kind: `forced ${forcedBy} ${endReason}`,
      tone: "bad",
      words: (who, what) => [
        "Forced:",
        [" ", by, " took ", what, " from ", who],
        endReason && [": “", worded(endReason), "”"],
      ],
    };
  }
  if (endedBy === "expired") {
    return {
      kind: endedBy,
      tone: "bad",
      words: (who, what) => ["Lost:", " ", who, " did not extend ", what, " in time"],
    };
  }
  if (endedBy === "session" && endReason === SESSION_RAN_OUT) {
    return {
      kind: endedBy,
      tone: "bad",
      words: (who, what) => ["Lost:", " the session of ", who, " expired while holding ", what],
    };
  }
  if (hold.outcome !== "failed") return null;
  return {
    kind: `failed ${howItEnded(hold)}`,
    tone: "warn",
    words: (who, what, due) => ["Failed:", " ", what, due, ", run by ", who, howItEnded(hold)],
  };
}

/** @type {(why: string) => Pick<Happening, "kind" | "tone" | "words">} */
const endOfWait = (why) => ({
  kind: why,
  tone: "",
  words: (who, what) => ["Not acquired:", " ", who, " waited for ", what, `; ${WAIT_ENDS.get(why) ?? why}`],
});

/** @type {(entry: HoldEntryBody | WaitEntryBody) => Happening[]} */
function ofEntry(entry) {
  const common = { ms: instant(entry.endedAtMs ?? entry.endedAt ?? 0), owner: entry.owner, resource: entry.resource };
  if (entry.kind === "hold") {
    const end = endOfHold(entry);
    const { onceFor: label, fencingToken, failure, grantedAt } = entry;
    return end ? [{ ...common, ...end, label, fencingToken, failure, startedMs: instant(grantedAt) }] : [];
  }
  return [{ ...common, ...endOfWait(entry.why), startedMs: entry.beganAtMs }];
}

/** @typedef {NonNullable<OverviewBody["mishaps"]>[number]} Mishap */

/** @type {(event: Mishap) => End} */
function endOfEvent(event) {
  if (event.type === "forced") return { endedBy: "forced", forcedBy: event.by, endReason: event.reason };
  if (event.type === "released") return { ...event, endedBy: "released" };
  return event.session ? { endedBy: "session", endReason: SESSION_RAN_OUT } : { endedBy: "expired" };
}

/** @type {(events: Mishap[], limit: number) => Happening[]} The node gives up to `limit` of each type. */
function ofMishaps(events, limit) {
  return events.flatMap((event) => {
    const end = endOfHold(endOfEvent(event));
    const isCut = events.filter((one) => one.type === event.type)[limit - 1] === event;
    const { atMs: ms, owner, resource, fencingToken } = event;
    const label = "onceFor" in event ? event.onceFor : undefined;
    return end ? [{ ...end, ms, owner, resource, fencingToken, label, isCut }] : [];
  });
}

/** @type {Pick<Happening, "kind" | "tone" | "words">} */
const MISSED = { kind: "missed", tone: "bad", words: (_who, what, due) => ["Missed:", " ", what, due] };

/** The failed and missed runs that are listed with a job. No history has the missed ones.
 * @type {(job: JobBody) => Happening[]} */
function ofJob(job) {
  const { resource, runs, schedules } = job;
  const listed = runs.flatMap(({ outcome, label, atMs: ms, dueAtMs: dueMs, ...run }, at) => {
    const end = outcome === "failed" ? endOfHold({ ...run, outcome, endedBy: "released" }) : MISSED;
    const { owner, machine, fencingToken, failure } = run;
    const isShown = end && (outcome === "failed" || outcome === "missed") && !isBlocked(job, runs[at]);
    const isPartial = at === STRIP_RUNS - 1;
    return isShown ? [{ ...end, ms, dueMs, label, resource, owner, machine, fencingToken, failure, isPartial }] : [];
  });
  // Of a longer series, the schedule has the first.
  const firsts = schedules
    .filter((one) => shownState(job, one) === "missed" && !one.replacedBy && one.dueAtMs < (runs.at(-1)?.dueAtMs ?? 0))
    .map(({ dueAtMs: ms, schedule }) => ({ ...MISSED, ms, dueMs: ms, label: schedule, resource, isPartial: true }));
  return [...listed, ...firsts];
}

/** The history says only "refused". For a job with a limit of attempts, that follows the end of an unsuccessful run.
 * @type {(wait: Happening, happenings: Happening[], jobs: JobBody[]) => boolean} */
function hadNoAttemptLeft({ kind, resource, ms, startedMs = ms }, happenings, jobs) {
  if (kind !== "refused") return false;
  const job = jobs.find((listed) => listed.resource === resource);
  if (!job?.schedules.some((schedule) => schedule.attempts)) return false;
  const recorded = happenings.filter((run) => run.resource === resource && run.label && run.fencingToken);
  const stopped = job.runs.filter((run) => run.outcome === "unknown" || run.outcome === "lost");
  const ends = [...recorded.map((run) => run.ms), ...stopped.map((run) => run.atMs)];
  return ends.some((endMs) => Math.max(startedMs, ms - TURN_MS_MAX) <= endMs && endMs <= ms);
}

/** Adds what the jobs know: their runs, and why standbys were refused. A failure that both have is merged.
 * @type {(happenings: Happening[], jobs: JobBody[]) => Happening[]} */
function withRuns(happenings, jobs) {
  /** @param {Happening} one */
  const keyFor = (one) => (one.fencingToken ? `${one.fencingToken} ${one.kind} ${one.resource}` : one);
  const merged = new Map(happenings.map((one) => [keyFor(one), one]));
  for (const run of jobs.flatMap(ofJob)) {
    const known = merged.get(keyFor(run));
    merged.set(
      keyFor(run),
      known ? { ...known, dueMs: run.dueMs, machine: run.machine, failure: run.failure ?? known.failure } : run,
    );
  }
  const all = [...merged.values()];
  return all.map((wait) => (hadNoAttemptLeft(wait, all, jobs) ? { ...wait, ...endOfWait("no_attempt") } : wait));
}

/** @param {IncidentsBody} page */
const ofIncidents = ({ incidents, cursor }) =>
  incidents.map((one, at) => ({ ...ofIncident(one), isCut: cursor !== null && at === incidents.length - 1 }));

/** @type {(incident: IncidentBody) => Happening} */
function ofIncident({ kind, member = "", leader = "", previousLeader, holder = "", owner, resource, ...incident }) {
  const leaderlessS = (incident.lastAtMs - incident.firstAtMs) / 1000;
  const before = [
    previousLeader && [" after ", named(previousLeader)],
    leaderlessS >= 1 && `; there was no leader for ${duration(leaderlessS)}`,
  ];
  /** @type {Record<IncidentBody["kind"], Happening["words"]>} */
  const words = {
    election: () => [[named(leader), " became the leader"], before],
    member_lost: () => [[named(member), " was lost:"], " it had stopped, or could not be reached"],
    member_back: () => [[named(member), " came back"]],
    deadlock: (who, what) => [
      "Deadlock refused:",
      " ",
      who,
      " would have waited for ",
      what,
      " forever, behind ",
      named(holder),
    ],
  };
  return {
    ms: incident.lastAtMs,
    kind: `${kind} ${member} ${kind === "election" ? incident.id : holder}`,
    tone: kind === "member_lost" ? "warn" : "",
    words: words[kind],
    times: incident.count,
    owner,
    resource,
  };
}

/** The happenings of a page of the history.
 * @param {HistoryBody} page */
function ofPage({ entries, cursor }) {
  const found = entries.flatMap(ofEntry).sort((one, other) => other.ms - one.ms);
  if (cursor && found.length) found[found.length - 1].isCut = true;
  return found;
}

/** @param {string} resource */
const beginningOf = (resource) => /^[^/:]*[/:]/.exec(resource)?.[0] ?? "";

/** Groups what has the same key and follows closely; `happenings` and each group have the latest first.
 * @type {(happenings: Happening[], keyFor: (one: Happening) => string, foldsRuns: boolean) => Happening[][]} */
function grouped(happenings, keyFor, foldsRuns) {
  const groups = [];
  const latest = new Map();
  for (const one of happenings) {
    const group = latest.get(keyFor(one));
    if (group && ((foldsRuns && one.label) || group.at(-1).ms - one.ms <= AROUND_MS)) group.push(one);
    else groups.push(latest.set(keyFor(one), [one]).get(keyFor(one)));
  }
  return groups;
}

/** @type {(group: Happening[], field: "label" | "resource") => number} */
const distinct = (group, field) => new Set(group.map((one) => one[field])).size;

/** @type {(group: Happening[], isDetailed: boolean) => HTMLElement} */
function timelineRow(group, isDetailed) {
  const [{ ms, tone, words, resource = "", label, dueMs, startedMs, failure }] = group;
  const firstMs = group[group.length - 1].ms;
  const isCut = group.some((one) => one.isCut);
  const times = group.reduce((sum, one) => sum + (one.times ?? 1), 0);
  const [locks, prefix] = [distinct(group, "resource"), beginningOf(resource)];
  const atLeast = (isCut || group.some((one) => one.isPartial)) && "at least ";
  const noun = group.every((one) => one.label) ? "jobs" : "locks";
  const several = [isCut && "at least ", `${figure(locks)} ${noun}`, prefix && [" in ", bold(named(prefix))]];
  // A list with both would count one machine twice.
  const hasMachines = group.every((one) => one.machine);
  const owners = group.map((one) => (hasMachines ? one.machine : one.owner) ?? "");
  const isOneRun = label && distinct(group, "label") === 1;
  // The machines of one due time already say how often it was tried.
  const isRepeated = times > (isOneRun ? Math.max(locks, new Set(owners).size) : locks);
  // A job may have succeeded between and after these runs, which "since" would deny.
  const span = label
    ? ["between ", clock(firstMs, false), " and ", clock(ms, false)]
    : ["since ", clock(firstMs, isDetailed)];
  const often = [
    isRepeated && [", ", atLeast, `${figure(times)} times`],
    !isOneRun && ms - firstMs >= MINUTE_MS && [isRepeated ? " " : ", ", span],
  ];
  const due = isOneRun && [" for ", dueMs ? clock(dueMs, dueMs % MINUTE_MS > 0) : dueTimeOf(label, startedMs ?? ms)];
  const [headline, ...rest] = words(nameList(owners), locks > 1 ? several : lockLink(resource), due);
  const earlier = isCut && [" ", link(pastAddress(firstMs - AROUND_MS, place().query.get("prefix")), "Earlier events")];
  const sentence = element("span", "", element("span", tone, bold(headline)), rest, often, ".", earlier);
  const hasOtherCauses = group.some((one) => one.failure && one.failure !== failure);
  const cause = isDetailed && locks === 1 && foldedFailure(failure, hasOtherCauses && "Latest: ");
  return element("li", "", clock(ms, isDetailed), element("div", "", sentence, cause));
}

/** @type {(happenings: Happening[], rowsMax: number, isDetailed: boolean) => Part} `isDetailed` adds seconds and causes. */
function timeline(happenings, rowsMax, isDetailed) {
  const ordered = [...happenings].sort((one, other) => other.ms - one.ms);
  const bursts = grouped(ordered, (one) => `${one.kind} ${beginningOf(one.resource ?? "")}`, false).filter(
    (group) => distinct(group, "resource") > NAMED_MAX,
  );
  const inBursts = new Set(bursts.flat());
  const others = ordered.filter((one) => !inBursts.has(one));
  const groups = [...bursts, ...grouped(others, (one) => `${one.kind} ${Boolean(one.label)} ${one.resource}`, true)];
  groups.sort(([one], [other]) => other.ms - one.ms);
  return element(
    "ol",
    "timeline",
    groups.slice(0, rowsMax).map((group) => timelineRow(group, isDetailed)),
  );
}
