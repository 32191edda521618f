// @ts-check
// Jobs: their view, their summary and cards on the first view, and the rows that a search finds.

const JOBS_PER_PAGE = 100;
const STRIP_RUNS = 10;
const JOBS_UNKNOWN = "This node can't tell whether jobs are on time";

/** @typedef {"future" | "astray" | "overrun"} ProblemFlag */
/** @typedef {JobBody["state"] | ProblemFlag | "standby" | "paused"} ShownState */

/** The name of each state, the worst first. @type {Record<ShownState, string>} */
const STATE_NAMES = {
  missed: "missed",
  failed: "failed",
  future: "with a future run",
  astray: "off schedule",
  overrun: "overrun",
  standby: "without a standby",
  paused: "paused",
  running: "running",
  pending: "no run yet",
  ok: "OK",
  unscheduled: "without a schedule",
};

/** @param {{prefix?: string, state?: string, after?: string}} query `after` is a cursor. */
const jobsAddress = (query) => withQuery("#/jobs", query);

/** All problems of a job or a schedule, the worst first.
 * @type {(job: JobBody | ScheduleBody) => ShownState[]} */
function problemsOf({ state, failing, futureRun, offSchedule, overrun }) {
  /** @type {[ShownState, unknown][]} */
  const all = [
    ["missed", state === "missed"],
    ["failed", state === "failed" || failing],
    ["future", futureRun],
    ["astray", offSchedule],
    ["overrun", overrun],
  ];
  return all.filter(([, isSet]) => isSet).map(([problem]) => problem);
}

/** @type {(job: (JobBody | ScheduleBody) & Pick<JobBody, "paused">) => ShownState} */
const shownState = (job) => problemsOf(job)[0] ?? (job.paused ? "paused" : job.state);

/** Each state has its own shape, and words always accompany the icon.
 * @param {ShownState} state */
const stateIcon = (state) => element("i", `icon ${state}`);

/** @param {JobCountsBody} counts */
const problemCount = ({ problems, missed, failed, overrun }) => problems ?? missed + failed + overrun;

/** @param {JobCountsBody} counts */
const jobCount = ({ missed, failed, running, pending, ok, unscheduled }) =>
  missed + failed + running + pending + ok + unscheduled;

/** @param {JobBody} job */
const activeRun = (job) => job.runs.find((run) => run.outcome === "running");

/** The run that makes a job failed; undefined if later runs have pushed it off the list.
 * @param {JobBody} job */
function failedRun({ runs, schedules }) {
  const schedule = schedules.find((one) => !one.replacedBy && problemsOf(one).includes("failed"))?.schedule;
  return runs.find((run) => ["failed", "lost"].includes(run.outcome) && run.schedule === schedule);
}

/** @param {JobBody} job */
const currentFailure = (job) => (problemsOf(job).includes("failed") && failedRun(job)?.failure) || undefined;

/** @param {JobBody} job */
function causeLine(job) {
  const failure = currentFailure(job);
  return failure && element("div", "cause", failureLine(failure));
}

/** @type {(pause: PauseBody, show: (text: string) => Part) => Part} */
const pauseCause = ({ by, reason }, show) => [by && [" by ", named(by)], reason && [": “", show(reason), "”"]];

/** @param {JobRunBody} run */
const runOutcome = (run) =>
  run.outcome === "running" || run.outcome === "missed" ? run.outcome : runEnd({ ...run, outcome: run.outcome });

/** @param {string} text */
const capitalised = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** @param {JobBody} job */
function lastSuccessText({ lastSuccess, futureRun }) {
  if (!lastSuccess) return "No known success";
  if (futureRun && lastSuccess.atMs > now()) return "The last success is dated in the future";
  return ["Last success ", age(lastSuccess.atMs), " ago"];
}

/** The state of a job, or one of its problems, in a few words.
 * @type {(job: JobBody, state?: ShownState) => Part} */
function stateText(job, state = shownState(job)) {
  const active = activeRun(job);
  const failure = failedRun(job);
  switch (state) {
    case "missed":
      return ["Missed since ", clock(job.schedules[0].dueAtMs)];
    case "failed":
      return failure ? `The last run ${runOutcome(failure)}` : "The last run failed";
    case "future":
      return "A run was made before its due time: a clock was wrong";
    case "astray":
      return `Off schedule: ${job.offSchedule}`;
    case "overrun":
      return "Too slow: a run has lasted past the next due time";
    case "standby":
      return `Lost standby: ${job.lostStandby}`;
    case "paused":
      return ["Paused until ", job.paused && dueClock(job.paused.untilMs)];
    case "running":
      return active ? ["Running for ", age(active.atMs)] : "Running";
    case "pending":
      return ["No run yet for ", clock(job.schedules[0].dueAtMs)];
    case "ok":
      return ["On time", job.lastSuccess && [", done ", clock(job.lastSuccess.atMs)]];
    default:
      return lastSuccessText(job);
  }
}

/** As `stateText`, with who paused the job and why.
 * @type {(job: JobBody, state: ShownState) => Part} */
const stateLine = (job, state) => [
  stateText(job, state),
  state === "paused" && job.paused && pauseCause(job.paused, named),
];

/** What is true of a job besides its shown state.
 * @type {(job: JobBody) => ShownState[]} */
function otherStates(job) {
  const states = problemsOf(job);
  if (job.paused) states.push("paused");
  if (states.length && activeRun(job)) states.push("running");
  if (job.lostStandby) states.push("standby");
  return states.filter((state) => state !== shownState(job));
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
    const bar = element("i", run.outcome);
    const length = run.duration === undefined ? "" : `, ${runLength(run.duration)}`;
    bar.title = `${written(run.dueAtMs ?? run.atMs).slice(0, 16)}: ${runOutcome(run)}${length}`;
    if (run.outcome !== "missed") bar.style.height = `${Math.round(15 + (85 * (run.duration ?? 0)) / longest)}%`;
    return bar;
  });
  const ariaLabel = bars.map((bar) => bar.title).join("; ");
  const latest = job.runs.find((run) => run.outcome !== "running" && run.duration !== undefined)?.duration;
  return (
    bars.length > 0 && [
      Object.assign(element("span", "strip", bars), { role: "img", ariaLabel }),
      latest !== undefined && element("small", "", "took ", element("span", "time", runLength(latest))),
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

/** @param {JobBody[]} jobs */
function jobTable(jobs) {
  const rows = jobs.map((job) => ({
    key: job.resource,
    cells: [
      [
        stateIcon(shownState(job)),
        lockLink(job.resource),
        [shownState(job), ...otherStates(job)].map((state) => [
          element("small", state, stateLine(job, state)),
          state === "failed" && causeLine(job),
        ]),
      ],
      job.schedules.length
        ? job.schedules.map((schedule) =>
            element("div", "", schedule.replacedBy && "Replaced: ", scheduleText(schedule)),
          )
        : element("span", "dim", "No schedule"),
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
    ["missed", counts.missed],
    ["failed", counts.failed],
    ["future", counts.futureRun ?? 0],
    ["astray", counts.offSchedule ?? 0],
    ["overrun", counts.overrun],
    ["standby", counts.lostStandby ?? 0],
    ["paused", counts.paused ?? 0],
    // This count includes some of the paused jobs.
    ["pending", counts.paused ? 0 : counts.pending],
    ["unscheduled", counts.scheduled && counts.unscheduled],
  ];
  const isWell = counts.scheduled > 0 && counts.onTime === counts.scheduled && !problemCount(counts);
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
  const state = shownState(job);
  const [schedule] = job.schedules;
  const run = state === "failed" ? failedRun(job) : undefined;
  const active = activeRun(job);
  const beside = job.waiting ? `${figure(job.waiting)} waiting` : run && clock(run.atMs);
  const title = element("span", "lock", stateIcon(state), lockName(job.resource));
  const card = link(
    lockAddress(job.resource),
    element("span", "top", title, element("span", "", beside)),
    element("p", "", element("em", "", stateText(job)), run?.owner && [" · ", failedMachines(job, run)]),
    causeLine(job),
    otherStates(job).map((other) =>
      element("p", "", stateLine(job, other), other === "running" && active?.owner && [" · ", machineList([active])]),
    ),
    element(
      "p",
      "",
      schedule ? scheduleText(schedule) : run && ["Not done for ", named(run.label)],
      (schedule || run) && " · ",
      lastSuccessText(job),
    ),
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

/** @type {(counts: JobCountsBody, prefix: string, current: string) => HTMLElement} */
function stateTabs(counts, prefix, current) {
  /** @type {JobBody["state"][]} */
  const states = ["missed", "failed", "running", "pending", "ok", "unscheduled"];
  const names = { ...STATE_NAMES, ...(counts.paused && { pending: "paused or no run yet" }) };
  const tabs = [
    { state: "", label: "All", number: jobCount(counts) },
    { state: "problem", label: "Need attention", number: problemCount(counts) },
    ...states.map((state) => ({ state, label: capitalised(names[state]), number: counts[state] })),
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

/** A token that is limited to prefixes needs a notifier for each.
 * @param {JobCountsBody} counts */
function unwatchedNote({ unwatched, scheduled }) {
  if (!unwatched) return null;
  const options = (seenPrefixes() ?? [""]).map((prefix) => prefix && ` --prefix=${quoted(prefix)}`);
  // Cron ends a command at a percent sign.
  const lines = options.map((option) => `* * * * * gorilla job notify${option.replace(/%/g, "\\%")}`);
  const jobs = unwatched < scheduled ? `${figure(unwatched)} of these jobs` : scheduled > 1 ? "these jobs" : "this job";
  return element(
    "div",
    "note",
    sentence(
      bold(`No notifier has checked ${jobs} lately.`),
      " To get mail about each problem, add this to a crontab:",
    ),
    lines.map(command),
    sentence(
      ["For a chat, add ", element("code", "", "--webhook-file FILE"), ". If Prometheus sends the alerts, set "],
      [element("code", "", "jobs.alerts_from_prometheus"), "."],
    ),
  );
}

const noJobsYet = () => [
  element("p", "lead", "No jobs are known yet."),
  sentence("A crontab line like this runs on one machine for each due time, and is reported here if it does not."),
  command(CRONTAB_EXAMPLE),
];

/** @type {(at: Place) => Promise<Painter>} */
async function jobsView({ query }) {
  const [prefix, state, after] = ["prefix", "state", "after"].map((name) => query.get(name) ?? "");
  const path = withQuery("api/v1/jobs", { prefix, state, cursor: after, limit: JOBS_PER_PAGE, consistency: "stale" });
  /** @type {JobListBody | Failure} */
  const page = await orFailure(ask(path, { patienceMs: LONG_PATIENCE_MS }));
  return (cluster) => {
    if (page instanceof Failure)
      return page.status === 404 ? remark(JOBS_UNKNOWN, ": it runs an earlier release.") : whyNot(page);
    const { jobs, counts, cursor } = page;
    const isCurrent = isUpToDate(cluster);
    if (isCurrent && !jobCount(counts) && !prefix) return noJobsYet();
    const lead = isCurrent
      ? jobCount(counts) > 0 && `${onTimeText(counts)}.`
      : [JOBS_UNKNOWN, " now. These are the last known states, as of ", clock(page.asOfMs), "."];
    return [
      element("p", isCurrent ? "lead" : "note", lead),
      element("div", "", isCurrent && unwatchedNote(counts)),
      element("div", "filters", stateTabs(counts, prefix, state), jobFilter(prefix, state)),
      element("div", isCurrent ? "" : "outdated", jobs.length ? jobTable(jobs) : remark("No job matches.")),
      cursor && fold(jobsAddress({ prefix, state, after: cursor }), "Next page"),
      after && fold(jobsAddress({ prefix, state }), "First page"),
    ];
  };
}
