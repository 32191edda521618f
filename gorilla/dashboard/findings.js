// @ts-check
// The problems and warnings of a job. The node has the words; the page adds an icon, and times in the viewer's zone.

/** @typedef {"hanging" | "silent" | "overrun"} OverrunState */
/** @typedef {"missed" | "failed" | "unstable" | "future" | "astray" | "other"} OtherFindingState */
/** @typedef {"standby" | "differing" | "shared"} WarningState */
/** @typedef {OverrunState | OtherFindingState | WarningState} FindingState */

/** @type {Map<string, FindingState>} */
const STATES_BY_CAUSE = new Map([
  ["hanging", "hanging"],
  ["silentMachine", "silent"],
  ["unstable", "unstable"],
  ["schedulesDiffer", "differing"],
]);

/** @type {Map<string, FindingState>} */
const STATES_BY_KIND = new Map([
  ["missed", "missed"],
  ["failed", "failed"],
  ["overrun", "overrun"],
  ["offSchedule", "astray"],
  ["futureRun", "future"],
  ["lostStandby", "standby"],
  ["sharedByUsers", "shared"],
]);

/** These commands print only what a job's view shows. */
const SHOWING_COMMAND = /^gorilla (job|lock) show /;

/** @type {(finding: JobFindingBody) => FindingState} */
const stateOfFinding = ({ kind, cause }) => STATES_BY_CAUSE.get(cause) ?? STATES_BY_KIND.get(kind) ?? "other";

/** A node of 0.5.0, behind the same load balancer, sends only flags.
 * @type {(job: JobBody | ScheduleBody) => JobFindingBody[]} */
function findingsOfFlags(job) {
  /** @type {[unknown, string, string][]} */
  const flags = [
    [job.state === "missed", "missed", "missed a run"],
    [job.state === "failed" || job.failing, "failed", "failed"],
    [job.overrun, "overrun", "has run past its next due time"],
    [job.offSchedule, "offSchedule", "is started off schedule"],
    [job.futureRun, "futureRun", "ran before its due time"],
    ["lostStandby" in job, "lostStandby", "has lost a standby"],
  ];
  const why = "This node runs an earlier release, which gives no cause.";
  return flags.filter(([isSet]) => isSet).map(([, kind, title]) => ({ kind, cause: kind, title, why, machines: [] }));
}

/** The findings of a job, or of one of its schedules, the worst first.
 * @type {(job: JobBody, schedule?: ScheduleBody) => JobFindingBody[]} */
const findingsOf = (job, schedule) =>
  job.findings?.filter((one) => !schedule || one.schedule === schedule.schedule) ?? findingsOfFlags(schedule ?? job);

/** An unstable job whose latest run has succeeded only has a warning.
 * @type {(job: JobBody, finding: JobFindingBody) => boolean} */
const isWarning = (job, { kind }) => job.problem === false || kind === "lostStandby" || kind === "sharedByUsers";

/** @type {(job: JobBody, schedule?: ScheduleBody) => JobFindingBody[]} */
const problemsOf = (job, schedule) => findingsOf(job, schedule).filter((one) => !isWarning(job, one));

/** @param {JobBody} job */
const activeRun = (job) => job.runs.find((run) => run.outcome === "running");

/** The finding about the run in progress, if that run has lasted past the next due time.
 * @param {JobBody} job */
const stuckFinding = (job) => job.findings?.find(({ kind, cause }) => kind === "overrun" && cause !== "slow");

/** Whether a due time has no run only because the run in progress keeps the lock.
 * @type {(job: JobBody, run: JobRunBody) => boolean} */
const isBlocked = (job, run) =>
  run.outcome === "missed" && Boolean(stuckFinding(job)) && run.atMs > (activeRun(job)?.atMs ?? run.atMs);

/** The failed or stopped run that a finding is about; undefined if later runs have pushed it off the list.
 * @type {(job: JobBody, finding: JobFindingBody) => JobRunBody | undefined} */
function failedRun({ runs, findings }, { kind, cause, schedule }) {
  const outcomes = cause === "stopped" ? ["unknown"] : ["failed", "lost"];
  const own = runs.filter((run) => !findings || run.schedule === schedule);
  return kind === "failed" || cause === "stopped" ? own.find((run) => outcomes.includes(run.outcome)) : undefined;
}

/** Whether a run failed, or is a problem because it ended without an outcome.
 * @type {(job: JobBody, run: JobRunBody) => boolean} */
const isFailure = (job, run) =>
  ["failed", "lost"].includes(run.outcome) || findingsOf(job).some((finding) => failedRun(job, finding) === run);

/** The failure text that belongs to a finding, unless an earlier finding has shown the same.
 * @type {(job: JobBody, finding: JobFindingBody) => string | undefined} */
function failureOfFinding(job, finding) {
  const isRepeated = job.findings?.some(
    (one, at, all) => at < all.indexOf(finding) && failedRun(job, one) === failedRun(job, finding),
  );
  return isRepeated ? undefined : failedRun(job, finding)?.failure;
}

/** @type {(job: JobBody, finding: JobFindingBody) => ScheduleBody | undefined} */
const scheduleOfFinding = ({ schedules, findings }, finding) =>
  findings ? schedules.find((one) => one.schedule === finding.schedule) : schedules[0];

/** When a miss began, or a failed run ended.
 * @type {(job: JobBody, finding: JobFindingBody) => Part} */
function findingTime(job, finding) {
  const run = failedRun(job, finding);
  const schedule = scheduleOfFinding(job, finding);
  if (run) return [finding.cause === "unstable" ? "last failure at " : "at ", clock(run.atMs)];
  return finding.kind === "missed" && schedule && ["due ", clock(schedule.dueAtMs)];
}

/** @type {(job: JobBody, finding: JobFindingBody) => Part} */
function findingTitle(job, finding) {
  const time = findingTime(job, finding);
  return [element("em", stateOfFinding(finding), `The job ${finding.title}`), time && [" (", time, ")"], "."];
}

/** No line ends at the hyphen of a machine, a date or an option.
 * @param {string} text */
const withWholeWords = (text) =>
  element(
    "span",
    "words",
    text.split(" ").map((word, at) => [at > 0 && " ", word.includes("-") ? element("span", "", word) : word]),
  );

/** A finding in a list or on a card.
 * @type {(job: JobBody, finding: JobFindingBody) => Part} */
function findingBrief(job, finding) {
  const failure = failureOfFinding(job, finding);
  return [
    element("p", "", findingTitle(job, finding), " ", withWholeWords(finding.why)),
    failure && element("div", "cause", failureLine(failure)),
  ];
}

/** A finding in the view of its job, with what to do.
 * @type {(job: JobBody, finding: JobFindingBody, isFirst?: boolean) => HTMLElement} */
function findingInFull(job, finding, isFirst) {
  const failure = failureOfFinding(job, finding);
  return element(
    "div",
    "finding",
    element("p", isFirst ? "lead" : "", findingTitle(job, finding)),
    sentence(withWholeWords(finding.why)),
    failure && failureText(failure),
    finding.remedy && element("p", "remedy", bold("What to do: "), withWholeWords(finding.remedy)),
    finding.command && !SHOWING_COMMAND.test(finding.command) && command(finding.command),
  );
}
