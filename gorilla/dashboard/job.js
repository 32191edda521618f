// @ts-check
// The job in the view of its lock: schedules, runs, and how to repeat a run.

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

/** The headline of a scheduled job that needs a look.
 * @type {(job: JobBody) => Part} */
function jobHeadline(job) {
  if (!job.schedules.length || !problemsOf(job).length) return null;
  const run = shownState(job) === "failed" && failedRun(job);
  const where = run && [" at ", clock(run.atMs), run.owner && [", on ", failedMachines(job, run)]];
  return [element("em", "", stateText(job)), where, fullStop(job, shownState(job))];
}

/** The node's guess at why a job is off schedule may be a question.
 * @type {(job: JobBody, state: ShownState) => string} */
const fullStop = ({ offSchedule }, state) => (state === "astray" && offSchedule?.endsWith("?") ? "" : ".");

/** The problems that the headline does not name.
 * @type {(job: JobBody) => Part} */
const otherProblems = (job) =>
  problemsOf(job)
    .slice(1)
    .map((state) => sentence(stateText(job, state), fullStop(job, state)));

/** The latest failure's text, while the job has not succeeded since.
 * @type {(job: JobBody) => Part} */
function causePart(job) {
  const failure = currentFailure(job);
  return failure && failureText(failure);
}

/** @type {(job: JobBody) => Part} */
const pauseSentence = (job) => job.paused && [bold(stateText(job, "paused")), pauseCause(job.paused, worded), "."];

/** @type {(job: JobBody) => Part} */
const standbyNote = (job) =>
  job.lostStandby &&
  element(
    "p",
    "note",
    bold(stateText(job, "standby"), "."),
    " Check the scheduler and its line for this job on each missing machine.",
  );

/** The headline of a scheduled job that is between two runs.
 * @type {(job: JobBody) => Part} */
function idleHeadline(job) {
  const dueTimes = job.schedules.filter((schedule) => !schedule.replacedBy).map((schedule) => schedule.nextDueAtMs);
  const next = dueTimes.length > 0 && counting("until", Math.min(...dueTimes));
  return next && [bold(stateText(job), "."), " The next run is due in ", next, "."];
}

/** For each schedule that is behind, the command that runs its latest due time without a success. It restates all
 * settings, which it would otherwise reset.
 * @param {JobBody} job */
function repeatCommands(job) {
  const options = job.schedules
    .filter(({ state, replacedBy }) => !replacedBy && (state === "missed" || state === "failed"))
    .map(({ schedule, timeZone, grace, attempts, dueAtMs }) => {
      const missed = job.runs.find((run) => run.schedule === schedule && run.outcome === "missed");
      return [
        `--schedule ${quoted(schedule)} --time-zone ${quoted(timeZone)} --grace ${exactDuration(grace)}`,
        ...(attempts ? [`--attempts ${attempts}`] : []),
        `--started-at ${utcStamp(Math.max(missed?.dueAtMs ?? 0, dueAtMs))}`,
      ];
    });
  const failure = job.state === "failed" && failedRun(job);
  if (failure && !failure.schedule) options.push([`--once-for=${quoted(failure.label)}`]);
  // Only the first -- ends the options; a second one would be taken for the command.
  const end = job.resource.startsWith("-") ? "COMMAND" : "-- COMMAND";
  return options.map((words) => `${commandLine("gorilla run", [job.resource], words)} ${end}`);
}

/** A duration as an option takes it.
 * @param {number} seconds */
const exactDuration = (seconds) =>
  seconds % 3600 === 0 ? `${seconds / 3600}h` : seconds % 60 === 0 ? `${seconds / 60}m` : `${seconds}s`;

/** @type {(job: JobBody, label: string) => HTMLElement} */
const forgetCommand = ({ resource }, label) => command(commandLine("gorilla label forget", [resource, label], []));

/** What to do about each problem of a job.
 * @type {(job: JobBody) => Part} */
function remediesPart(job) {
  const commands = repeatCommands(job);
  const failure = job.state === "failed" && failedRun(job);
  const isLimited = failure && job.schedules.some((one) => one.schedule === failure.schedule && one.attempts);
  /** @param {string} text */
  const option = (text) => element("code", "", text);
  return [
    job.futureRun &&
      section(
        "Correct the clock",
        "",
        sentence(
          "The run for ",
          named(job.futureRun),
          " proves nothing about today, and that due time would be skipped.",
        ),
        sentence("Correct the clock that was ahead, and then let the due time run again:"),
        forgetCommand(job, job.futureRun),
      ),
    commands.length > 0 &&
      section(
        job.state === "missed" ? "Catch up" : "Repeat the run",
        "",
        job.paused && remark("Resume the job first: a paused job's starts are refused."),
        activeRun(job) && remark(`A run is in progress. The job stays ${job.state} until a run succeeds.`),
        isLimited && [
          remark("If the attempts for this due time are used up, raise --attempts, or let an operator run:"),
          forgetCommand(job, failure.label),
        ],
        commands.map(command),
        remark("Add the job's command and its other options. This does not use up the next due time."),
      ),
    job.offSchedule &&
      section(
        "Correct the schedule",
        "",
        sentence(
          ["Starts that are far from a due time are skipped or late. Make ", option("--schedule"), " and "],
          [option("--time-zone"), " say what the scheduler does. If the extra starts are intended, give them "],
          [option("--started-at now"), "."],
        ),
      ),
    job.overrun &&
      section(
        "Shorten the runs",
        "",
        sentence("Speed the job up, or run it less often. If it hangs, give it a ", option("--max-runtime"), "."),
      ),
  ];
}

/** @type {(schedule: ScheduleBody, job: JobBody) => Part} */
function scheduleState(schedule, job) {
  if (schedule.replacedBy) return ["Replaced by ", element("code", "", schedule.replacedBy)];
  if (job.paused && !problemsOf(schedule).length) return stateText(job, "paused");
  const { state } = schedule;
  const words = { missed: "Missed since ", ok: "Done for " };
  const text = state === "missed" || state === "ok" ? words[state] : `${capitalised(STATE_NAMES[state])}, due `;
  const flags = problemsOf(schedule).filter((problem) => problem !== state);
  return [text, clock(schedule.dueAtMs), flags.map((flag) => `; ${STATE_NAMES[flag]}`)];
}

/** @type {(job: JobBody, cluster: ClusterBody) => Part} */
function schedulesPart(job, cluster) {
  const { resource, schedules } = job;
  const isCurrent = isUpToDate(cluster);
  const mayRetire = isCurrent && mayBreak(resource);
  const plans = schedules.map((schedule) => {
    const icon = stateIcon(schedule.replacedBy ? "unscheduled" : shownState({ ...schedule, paused: job.paused }));
    const plan = element(
      "div",
      isCurrent ? "plan" : "plan outdated",
      element("p", "", icon, element("span", "", scheduleText(schedule))),
      facts([
        ["State", scheduleState(schedule, job)],
        ["Next due", !schedule.replacedBy && nextDue([schedule])],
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
    !isCurrent && element("p", "note", JOBS_UNKNOWN, " now."),
    plans.length
      ? plans
      : remark("This job has no schedule, so it is not known whether it is on time. ", lastSuccessText(job), "."),
  );
}

/** The history adds who forced a run's release, and the texts of older failures.
 * @type {(job: JobBody, holds: HoldEntryBody[]) => Part} */
function runList(job, holds) {
  const { runs } = job;
  // A text that repeats is shown once; the latest is at the top of the view.
  let lastFailure = currentFailure(job);
  const longest = Math.max(...runs.map((run) => run.duration ?? 0), 1);
  const hasSeveralSchedules = new Set(runs.map((run) => run.schedule)).size > 1;
  const rows = foldedRuns(runs).map((group) => {
    const [run] = group;
    const isRepeated = new Set(group.map((one) => machineOf(one.owner ?? ""))).size < group.length;
    const bar = run.duration !== undefined && element("i");
    if (bar) bar.style.width = `${Math.round((100 * (run.duration ?? 0)) / longest)}%`;
    const tone = run.outcome === "missed" ? "bad" : ["failed", "lost"].includes(run.outcome) ? "warn" : "";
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
      element("div", "what", element("b", tone, capitalised(runOutcome(run))), element("span", "", details), cause),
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
    isUpToDate(cluster) && remediesPart(job),
    job.runs.length > 0 && section("Runs", job.schedules.length ? "by due time" : "", runList(job, holds)),
    others.length > 0 && section("Other holders", "not runs of this job", pastHolds(others, state)),
  ];
}
