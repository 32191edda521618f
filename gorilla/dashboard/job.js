// @ts-check
// The job in the view of its lock: its schedules, machines and runs.

/** Returns null if the lock has no job, or the node is of an earlier release.
 * @type {(name: string) => Promise<JobBody | Failure | null>} */
async function askJob(name) {
  // The list comes first because most locks have no job, and a browser logs every 404 as an error.
  /** @type {JobListBody | Failure} */
  const list = await orFailure(ask(withQuery("api/v1/jobs", { prefix: name, limit: 1, consistency: "stale" })));
  if (list instanceof Failure) return list.status === 404 ? null : list;
  if (!list.jobs.length || (!list.cursor && list.jobs[0].resource.normalize() !== name)) return null;
  /** @type {JobBody | Failure} */
  const job = await orFailure(ask(`${jobPath(name)}?consistency=stale`));
  return job instanceof Failure && job.status === 404 ? null : job;
}

/** @type {(job: JobBody) => Part} */
const pauseSentence = ({ paused }) => paused && [bold(pausedUntil(paused)), pauseCause(paused, worded), "."];

/** @type {(job: JobBody) => Part} */
const warningNotes = (job) =>
  findingsOf(job)
    .filter((finding) => isWarning(job, finding))
    .map((finding) => element("div", "note warning", findingInFull(job, finding)));

/** The headline of a scheduled job that is between two runs.
 * @type {(job: JobBody) => Part} */
function idleHeadline(job) {
  const dueTimes = job.schedules.filter((schedule) => !schedule.replacedBy).map((schedule) => schedule.nextDueAtMs);
  const next = dueTimes.length > 0 && counting("until", Math.min(...dueTimes));
  return next && [bold(stateText(job), "."), " The next run is due in ", next, "."];
}

/** @type {(schedule: ScheduleBody, job: JobBody) => Part} */
function scheduleState(schedule, job) {
  if (schedule.replacedBy) return ["Replaced by ", element("code", "", schedule.replacedBy)];
  const state = shownState(job, schedule);
  if (state === "paused" && job.paused) return pausedUntil(job.paused);
  const others = problemsOf(job, schedule).slice(1);
  const words =
    state === "missed" ? "Missed since " : state === "ok" ? "Done for " : `${capitalised(STATE_NAMES[state])}, due `;
  const stuck = stuckFinding(job);
  // The schedule's own due time is the first one that the run has blocked.
  const dueMs = (stuck && state === stateOfFinding(stuck) && activeRun(job)?.dueAtMs) || schedule.dueAtMs;
  return [words, clock(dueMs), others.map((one) => `; ${STATE_NAMES[stateOfFinding(one)]}`)];
}

/** @type {(machine: ScheduleMachineBody, dismissal: Part) => HTMLElement} */
function machineItem({ name, state, users = [], crontab }, dismissal) {
  const who = users.length > 0 && [crontab ? "crontab of " : "as ", listed(users.map(named), " and ")];
  const words =
    state === "starting" ? "usually starts the job" : state === "registered" ? "registered, no start yet" : state;
  const item = element(
    "li",
    "",
    named(name),
    ": ",
    element("span", state === "missing" ? "warn" : "", words),
    element("small", "", who),
    dismissal,
  );
  return keyed(name, item);
}

/** @type {(job: JobBody, schedule: ScheduleBody, cluster: ClusterBody) => Part} */
function machinesPart({ resource }, { schedule, machines = [] }, cluster) {
  const items = machines.map((machine) =>
    machineItem(machine, machine.state === "missing" && dismissButton(resource, schedule, machine.name, cluster)),
  );
  return items.length > 0 && element("ul", "machines", items);
}

/** @type {(job: JobBody, cluster: ClusterBody) => Part} */
function schedulesPart(job, cluster) {
  const { resource, schedules } = job;
  const isCurrent = isUpToDate(cluster);
  const mayRetire = isCurrent && mayBreak(resource);
  const plans = schedules.map((schedule) => {
    const icon = stateIcon(schedule.replacedBy ? "unscheduled" : shownState(job, schedule));
    const plan = element(
      "div",
      isCurrent ? "plan" : "plan outdated",
      element("p", "", icon, element("span", "", scheduleText(schedule))),
      facts([
        ["State", scheduleState(schedule, job)],
        ["Next due", !schedule.replacedBy && nextDue([schedule])],
        ["Machines", !schedule.replacedBy && machinesPart(job, schedule, cluster)],
        ["Expression", element("code", "", schedule.schedule)],
        ["Grace", duration(schedule.grace)],
        ["Attempts", schedule.attempts !== undefined && `${schedule.attempts} for each due time`],
      ]),
      mayRetire && schedules.length > 1 && retireButton(resource, schedule.schedule),
    );
    return keyed(schedule.schedule, plan);
  });
  return section(
    schedules.length > 1 ? "Schedules" : "Schedule",
    mayRetire && retireButton(resource, ""),
    !isCurrent && element("p", "note", unknownJobsText(cluster)),
    plans.length
      ? plans
      : remark("This job has no schedule, so it is not known whether it is on time. ", lastSuccessText(job), "."),
  );
}

/** @type {(job: JobBody, run: JobRunBody) => string} */
function runTone(job, run) {
  if (run.outcome === "missed") return isBlocked(job, run) ? "dim" : "bad";
  if (run.outcome === "running") return stuckFinding(job) ? "warn" : "";
  return isFailure(job, run) ? "warn" : "";
}

/** The history adds who forced a run's release, and the texts of older failures.
 * @type {(job: JobBody, holds: HoldEntryBody[]) => Part} */
function runList(job, holds) {
  const { runs } = job;
  // A text that repeats is shown once; the latest is at the top of the view.
  let lastFailure = findingsOf(job)
    .map((finding) => failureOfFinding(job, finding))
    .find(Boolean);
  const longest = Math.max(...runs.map((run) => run.duration ?? 0), 1);
  const hasSeveralSchedules = new Set(runs.map((run) => run.schedule)).size > 1;
  const rows = foldedRuns(runs).map((group) => {
    const [run] = group;
    const isRepeated = new Set(group.map(machineOrOwner)).size < group.length;
    const bar = run.duration !== undefined && element("i");
    if (bar) bar.style.width = `${Math.round((100 * (run.duration ?? 0)) / longest)}%`;
    const hold = holds.find((one) => one.fencingToken === run.fencingToken);
    const failure = run.failure ?? hold?.failure;
    const cause = failure !== lastFailure && foldedFailure(failure);
    if (run.outcome === "succeeded" || failure) lastFailure = failure;
    const details = [
      run.schedule ? hasSeveralSchedules && [" · ", element("code", "", run.schedule)] : [" · for ", named(run.label)],
      run.owner && [" · ", machineList(group)],
      isRepeated && `, ${figure(group.length)} times`,
      hold?.endedBy === "forced" && [" · ", endOf({ ...hold, onceFor: undefined })],
    ];
    const length = run.outcome === "running" ? age(run.atMs) : run.duration !== undefined && runLength(run.duration);
    return element(
      "li",
      "",
      clock(run.dueAtMs ?? run.atMs),
      element(
        "div",
        "what",
        element("b", runTone(job, run), capitalised(runOutcome(job, run))),
        element("span", "", details),
        cause,
      ),
      element("span", "num", length),
      bar,
    );
  });
  const earlier = rows.splice(STRIP_RUNS);
  const summary = element("summary", "fold", `${figure(earlier.length)} earlier`);
  return [
    element("ul", "runs by-due", rows),
    earlier.length > 0 && element("details", "", summary, element("ul", "runs by-due", earlier)),
  ];
}

/** @type {(job: JobBody, state: LockStateBody, cluster: ClusterBody) => Part} */
function runsPart(job, state, cluster) {
  const holds = cluster.history.configured ? holdsOf(recentHistory(state).answer) : [];
  const others = holds.filter(
    (hold) => !hold.onceFor && !job.runs.some((run) => run.fencingToken === hold.fencingToken),
  );
  return [
    job.runs.length > 0 && section("Runs", job.schedules.length ? "by due time" : "", runList(job, holds)),
    others.length > 0 && section("Other holders", "not runs of this job", pastHolds(others, state)),
  ];
}
