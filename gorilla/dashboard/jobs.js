// @ts-check
// Jobs: their view, their summary and cards on the first view, and the rows that a search finds.

const JOBS_PER_PAGE = 100;
const STRIP_RUNS = 10;
const JOBS_UNKNOWN = "This node can't tell whether jobs are on time";

/** @typedef {JobBody["state"] | FindingState | "paused"} ShownState */

/** The name of each state, as in `gorilla job list` where that has one. @type {Record<ShownState, string>} */
const STATE_NAMES = {
  missed: "missed",
  failed: "failed",
  unstable: "unstable",
  hanging: "hanging",
  silent: "lost contact",
  overrun: "overrun",
  astray: "off schedule",
  future: "with a future run",
  other: "in need of attention",
  standby: "with a lost standby",
  differing: "with schedules that differ",
  shared: "shared by users",
  paused: "paused",
  running: "running",
  pending: "no run yet",
  ok: "OK",
  unscheduled: "without a schedule",
};

/** The node counts and filters a job in one of these states as missed or running. @type {OverrunState[]} */
const OVERRUN_STATES = ["hanging", "silent", "overrun"];

/** @param {{prefix?: string, state?: string, after?: string}} query `after` is a cursor. */
const jobsAddress = (query) => withQuery("#/jobs", query);

/** @type {(job: JobBody, schedule?: ScheduleBody) => ShownState} */
function shownState(job, schedule) {
  const [problem] = problemsOf(job, schedule);
  if (problem) return stateOfFinding(problem);
  // The run of another schedule may be what keeps this one from running.
  const stuck = schedule?.state === "missed" && stuckFinding(job);
  if (stuck) return stateOfFinding(stuck);
  return job.paused ? "paused" : (schedule ?? job).state;
}

/** @type {(job: JobBody) => ShownState} A warning is seen even if the job is on time. */
function iconState(job) {
  const [finding] = findingsOf(job);
  return finding && (!job.paused || !isWarning(job, finding)) ? stateOfFinding(finding) : shownState(job);
}

/** Each state has its own shape, and words always accompany the icon.
 * @param {ShownState} state */
const stateIcon = (state) => element("i", `icon ${state}`);

/** @param {JobCountsBody} counts */
const problemCount = ({ problems, missed, failed, overrun }) => problems ?? missed + failed + overrun;

/** @param {JobCountsBody} counts */
const jobCount = ({ missed, failed, running, pending, ok, unscheduled }) =>
  missed + failed + running + pending + ok + unscheduled;

/** The numbers of late jobs. The node's counts know no causes, so each of `problems` is counted under its shown name.
 * @type {(counts: JobCountsBody, problems: JobBody[]) => [ShownState, number][]} */
function lateCounts({ missed, failed, overrun }, problems) {
  /** @type {Record<"missed" | "failed" | OverrunState, number>} */
  const late = { missed, failed, hanging: 0, silent: 0, overrun };
  for (const job of problems) {
    const name = overrunStateOf(job);
    if (!name) continue;
    late[job.state === "missed" || job.state === "failed" ? job.state : "overrun"] -= 1;
    late[name] += 1;
  }
  return /** @type {[ShownState, number][]} */ (Object.entries(late));
}

/** @param {JobBody} job */
const overrunStateOf = (job) => OVERRUN_STATES.find((state) => state === shownState(job));

/** @type {(pause: PauseBody, show: (text: string) => Part) => Part} */
const pauseCause = ({ by, reason }, show) => [by && [" by ", named(by)], reason && [": “", show(reason), "”"]];

/** @type {(job: JobBody, run: JobRunBody) => string} */
function runOutcome(job, run) {
  if (run.outcome === "missed") return isBlocked(job, run) ? "blocked by the run in progress" : "missed";
  if (run.outcome !== "running") return runEnd({ ...run, outcome: run.outcome });
  return STATE_NAMES[STATES_BY_CAUSE.get(stuckFinding(job)?.cause ?? "") ?? "running"];
}

/** @param {string} text */
const capitalised = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** @param {JobBody} job */
function lastSuccessText({ lastSuccess, futureRun, schedules }) {
  if (!lastSuccess) return "No known success";
  if (futureRun && lastSuccess.atMs > now()) return "The last success is dated in the future";
  return [schedules.length > 1 ? "Last success of any schedule " : "Last success ", age(lastSuccess.atMs), " ago"];
}

/** @param {PauseBody} pause */
const pausedUntil = (pause) => ["Paused until ", dueClock(pause.untilMs)];

/** @param {JobBody} job */
function runningText(job) {
  const active = activeRun(job);
  return active ? ["Running for ", age(active.atMs), " on ", machineList([active])] : "Running";
}

/** The state of a job that has no problem and no pause, in a few words.
 * @type {(job: JobBody) => Part} */
function stateText(job) {
  if (job.state === "running") return runningText(job);
  if (job.state === "pending") return ["No run yet for ", clock(job.schedules[0].dueAtMs)];
  if (job.state === "ok") return ["On time", job.lastSuccess && [", done ", clock(job.lastSuccess.atMs)]];
  return lastSuccessText(job);
}

/** @param {JobBody} job */
const descriptionPart = ({ description }) => description && element("p", "description", named(description));

/** All that is true of a job, for lists and cards.
 * @type {(job: JobBody) => Part} */
function statePart(job) {
  const { paused } = job;
  const hasProblem = problemsOf(job).length > 0;
  const isRunningBesides = (hasProblem || paused) && activeRun(job) && !stuckFinding(job);
  return [
    !hasProblem && !paused && sentence(stateText(job)),
    findingsOf(job).map((finding) => findingBrief(job, finding)),
    paused && sentence(pausedUntil(paused), pauseCause(paused, named)),
    isRunningBesides && sentence(runningText(job)),
  ];
}

/** As "on web-1 and web-2; web-3 is missing".
 * @param {ScheduleBody} schedule */
function machinesLine({ machines = [] }) {
  /** @type {(state: string, words: (names: Part) => Part) => Part} */
  function part(state, words) {
    const names = machines.filter((one) => one.state === state).map((one) => one.name);
    return names.length > 0 && words(nameList(names));
  }
  const parts = [
    part("starting", (names) => ["on ", names]),
    part("registered", (names) => ["registered on ", names]),
    part("missing", (names) => element("span", "warn", "missing: ", names)),
  ].filter(Boolean);
  return (
    parts.length > 0 &&
    element(
      "p",
      "",
      parts.map((one, at) => [at > 0 && "; ", one]),
    )
  );
}

/** The zone is named unless the page shows its times in that zone.
 * @param {ScheduleBody} schedule */
const scheduleText = ({ description, timeZone }) => [
  description,
  timeZone.replace(/^Etc\//, "").replace(/_/g, " ") !== zoneName() && [" ", element("small", "", timeZone)],
];

/** @param {number} seconds */
const runLength = (seconds) => (seconds < 1 ? "under 1 s" : duration(seconds));

/** The latest runs as bars, the oldest first; their heights show the durations.
 * @param {JobBody} job */
function runStrip(job) {
  const runs = job.runs.slice(0, STRIP_RUNS).reverse();
  const longest = Math.max(...runs.map((run) => run.duration ?? 0), 1);
  const bars = runs.map((run) => {
    const bar = element("i", isFailure(job, run) ? "failed" : run.outcome);
    bar.classList.toggle("blocked", isBlocked(job, run));
    const length = run.duration === undefined ? "" : `, ${runLength(run.duration)}`;
    bar.title = `${written(run.dueAtMs ?? run.atMs).slice(0, 16)}: ${runOutcome(job, run)}${length}`;
    if (run.outcome !== "missed") bar.style.height = `${Math.round(15 + (85 * (run.duration ?? 0)) / longest)}%`;
    return bar;
  });
  const ariaLabel = bars.map((bar) => bar.title).join("; ");
  const latest = job.runs.find((run) => run.outcome !== "running" && run.duration !== undefined)?.duration;
  return (
    bars.length > 0 && [
      Object.assign(element("span", "strip", bars), { role: "img", ariaLabel }),
      latest !== undefined &&
        !stuckFinding(job) &&
        element("small", "", "took ", element("span", "time", runLength(latest))),
    ]
  );
}

/** @param {number} ms */
function dueClock(ms) {
  const made = clock(ms);
  const [day, time] = written(ms).split(" ");
  const isTomorrow = Date.parse(day) - Date.parse(written(now()).slice(0, 10)) === DAY_MS;
  if (isTomorrow) made.textContent = `tomorrow ${time.slice(0, 5)}`;
  return made;
}

/** @param {ScheduleBody[]} schedules */
function nextDue(schedules) {
  const dueMs = Math.min(...schedules.map((schedule) => schedule.nextDueAtMs));
  return schedules.length > 0 && ["in ", counting("until", dueMs), element("small", "", dueClock(dueMs))];
}

/** @param {ScheduleBody} schedule */
const listedSchedule = (schedule) =>
  element(
    "div",
    "",
    schedule.replacedBy ? ["Replaced: ", scheduleText(schedule)] : [scheduleText(schedule), machinesLine(schedule)],
  );

/** @param {JobBody[]} jobs */
function jobTable(jobs) {
  const rows = jobs.map((job) => ({
    key: job.resource,
    cells: [
      [stateIcon(iconState(job)), lockLink(job.resource), descriptionPart(job), statePart(job)],
      job.schedules.length ? job.schedules.map(listedSchedule) : element("span", "dim", "No schedule"),
      runStrip(job),
      nextDue(job.schedules.filter((schedule) => !schedule.replacedBy)),
    ],
  }));
  const headings = [
    ["Job", "job"],
    ["Schedule", "schedule"],
    ["Last runs", "recent"],
    ["Next due", "due"],
  ];
  return table("Jobs", headings, rows);
}

/** Jobs without a schedule are never counted as on time.
 * @param {JobCountsBody} counts */
function onTimeText(counts) {
  const { scheduled, onTime } = counts;
  if (!scheduled) return `${count(jobCount(counts), "job", "jobs")} without a schedule`;
  const noun = scheduled < jobCount(counts) ? "scheduled job" : "job";
  return `${figure(onTime)} of ${count(scheduled, `${noun} is`, `${noun}s are`)} on time`;
}

/** The first line of the first view.
 * @type {(found: Overview, cluster: ClusterBody) => Part} */
function jobSummary({ jobs }, cluster) {
  if (!jobs || !isUpToDate(cluster)) {
    const cause = isUpToDate(cluster) ? ": it may run an earlier release." : " now.";
    return hasResults(cluster) && element("p", "summary dim", JOBS_UNKNOWN, cause);
  }
  const { counts } = jobs;
  if (!jobCount(counts)) return null;
  /** @type {[ShownState, number][]} */
  const others = [
    ...lateCounts(counts, jobs.problems),
    ["future", counts.futureRun ?? 0],
    ["astray", counts.offSchedule ?? 0],
    ["standby", (counts.lostStandby ?? 0) - (counts.schedulesDiffer ?? 0)],
    ["differing", counts.schedulesDiffer ?? 0],
    ["shared", counts.sharedByUsers ?? 0],
    ["paused", counts.paused ?? 0],
    // This count includes some of the paused jobs.
    ["pending", counts.paused ? 0 : counts.pending],
    ["unscheduled", counts.scheduled && counts.unscheduled],
  ];
  const isOnTime = counts.scheduled > 0 && counts.onTime === counts.scheduled;
  const isWell = isOnTime && !problemCount(counts) && !counts.schedulesDiffer;
  const summary = link(
    jobsAddress({}),
    bold(isWell && stateIcon("ok"), onTimeText(counts)),
    others.map(
      ([state, number]) =>
        number > 0 && [" ", element("span", "", stateIcon(state), `${figure(number)} ${STATE_NAMES[state]}`)],
    ),
  );
  return Object.assign(summary, { className: "summary" });
}

/** @param {JobBody} job */
function jobCard(job) {
  const [problem] = problemsOf(job);
  const schedule = problem && scheduleOfFinding(job, problem);
  const run = problem && failedRun(job, problem);
  const subject = schedule ? scheduleText(schedule) : run && ["Not done for ", dueTimeOf(run.label, run.atMs)];
  const title = element("span", "lock", stateIcon(shownState(job)), lockName(job.resource));
  const card = link(
    lockAddress(job.resource),
    element("span", "top", title, element("span", "", job.waiting > 0 && `${figure(job.waiting)} waiting`)),
    descriptionPart(job),
    statePart(job),
    sentence(subject && [subject, " · "], lastSuccessText(job)),
  );
  return keyed(job.resource, element("li", "", card));
}

/** @type {(prefix: string, state: string) => HTMLElement} */
function jobFilter(prefix, state) {
  const field = Object.assign(element("input"), {
    name: "prefix",
    value: prefix,
    placeholder: "Name begins with",
    ariaLabel: "Name begins with",
    autocomplete: "off",
    maxLength: 255,
  });
  const form = element("form", "", field, element("button", "", "Filter"));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    location.hash = jobsAddress({ prefix: field.value, state });
  });
  return keyed("filter", form);
}

/** @type {(counts: JobCountsBody, problems: JobBody[], prefix: string, current: string) => HTMLElement} */
function stateTabs(counts, problems, prefix, current) {
  /** @type {[ShownState, number][]} */
  const states = [
    ...lateCounts(counts, problems),
    ["running", counts.running - problems.filter((job) => job.state === "running" && overrunStateOf(job)).length],
    ["pending", counts.pending],
    ["ok", counts.ok],
    ["unscheduled", counts.unscheduled],
  ];
  const names = { ...STATE_NAMES, ...(counts.paused && { pending: "paused or no run yet" }) };
  const tabs = [
    { state: "", label: "All", number: jobCount(counts) },
    { state: "problem", label: "Need attention", number: problemCount(counts) },
    ...states.map(([state, number]) => ({ state, label: capitalised(names[state]), number })),
  ];
  const links = tabs
    .filter(({ state, number }) => number || !state || state === current)
    .map(({ state, label, number }) =>
      Object.assign(link(jobsAddress({ prefix, state }), label, " ", element("small", "", figure(number))), {
        ariaCurrent: state === current ? "true" : null,
      }),
    );
  return element("p", "tabs", links);
}

/** @param {JobCountsBody} counts */
function unwatchedNote({ unwatched, scheduled }) {
  if (!unwatched) return null;
  const prefixes = seenPrefixes();
  const option = prefixes?.length === 1 ? `--prefix=${quoted(prefixes[0])}` : "--prefix PREFIX";
  const jobs = unwatched < scheduled ? `${figure(unwatched)} of these jobs` : scheduled > 1 ? "these jobs" : "this job";
  return element(
    "div",
    "note",
    sentence(
      bold(`No notifier has checked ${jobs} lately.`),
      " On a machine that starts the jobs, this command adds a notifier to the crontab, and converts its other lines:",
    ),
    command(`gorilla crontab install ${option} --webhook-file FILE`),
    sentence("The prefix is how the jobs' names begin, and FILE holds the URL of your chat's webhook. ", [
      "If Prometheus sends the alerts, set ",
      element("code", "", "jobs.alerts_from_prometheus"),
      " instead.",
    ]),
  );
}

const noJobsYet = () => [
  element("p", "lead", "No jobs are known yet."),
  sentence("A crontab line like this runs on one machine for each due time, and is reported here if it does not."),
  crontabExample(),
];

/** @type {(query: {prefix: string, state: string, cursor?: string}) => Promise<JobListBody | Failure>} */
function askJobs(query) {
  const path = withQuery("api/v1/jobs", { ...query, limit: JOBS_PER_PAGE, consistency: "stale" });
  return orFailure(ask(path, { patienceMs: LONG_PATIENCE_MS }));
}

/** The jobs of one tab, and the worst jobs of all tabs, which the numbers on the tabs need.
 * @type {(prefix: string, state: string, cursor: string) => Promise<JobListBody & {problems: JobBody[]} | Failure>} */
async function askTab(prefix, state, cursor) {
  const isOverrunTab = OVERRUN_STATES.some((one) => one === state);
  const asked = isOverrunTab ? "problem" : state;
  const page = await askJobs({ prefix, state: asked, cursor });
  if (page instanceof Failure) return page;
  const hasWorst = !problemCount(page.counts) || (!cursor && (!asked || asked === "problem"));
  const worst = hasWorst ? page : await askJobs({ prefix, state: "problem" });
  if (worst instanceof Failure) return worst;
  const jobs = page.jobs.filter((job) => !state || state === "problem" || (overrunStateOf(job) ?? job.state) === state);
  return { ...page, jobs, problems: worst.jobs };
}

/** @param {ClusterBody} cluster */
const unknownJobsText = (cluster) => [
  `${JOBS_UNKNOWN} now.`,
  !cluster.leader && " Without a leader, no job can start through this node.",
];

/** @type {(at: Place) => Promise<Painter>} */
async function jobsView({ query }) {
  const [prefix, state, after] = ["prefix", "state", "after"].map((name) => query.get(name) ?? "");
  const page = await askTab(prefix, state, after);
  return (cluster) => {
    if (page instanceof Failure)
      return page.status === 404 ? remark(JOBS_UNKNOWN, ": it runs an earlier release.") : whyNot(page);
    const { jobs, problems, counts, cursor } = page;
    const isCurrent = isUpToDate(cluster);
    if (isCurrent && !jobCount(counts) && !prefix) return noJobsYet();
    const lead = isCurrent
      ? jobCount(counts) > 0 && `${onTimeText(counts)}.`
      : [unknownJobsText(cluster), " These are the last known states, as of ", clock(page.asOfMs), "."];
    return [
      element("p", isCurrent ? "lead" : "note", lead),
      element("div", "", isCurrent && unwatchedNote(counts)),
      element("div", "filters", stateTabs(counts, problems, prefix, state), jobFilter(prefix, state)),
      element(
        "div",
        isCurrent ? "" : "outdated",
        jobs.length ? jobTable(jobs) : remark(cursor || after ? "No job on this page matches." : "No job matches."),
      ),
      cursor && fold(jobsAddress({ prefix, state, after: cursor }), "Next page"),
      after && fold(jobsAddress({ prefix, state }), "First page"),
    ];
  };
}
