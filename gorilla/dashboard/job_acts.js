// @ts-check
// The dialogs that pause, resume and retire a job, and dismiss one of its machines.

const PAUSE_S_MAX = 30 * 24 * 3600;
const PAUSES_VERSION = 5;
const DEPARTURES_VERSION = 6;

/** @typedef {object} JobAct
 * @property {string} verb
 * @property {Part} subject
 * @property {Part} effects
 * @property {HTMLElement} [field] A labelled input that precedes those for the record.
 * @property {(record: ActRecord) => Promise<Part>} send Returns the confirmation. */

/** @param {JobAct} jobAct */
function openJobAct({ verb, subject, effects, field, send }) {
  const { identity } = caller.known;
  const reason = recordField("reason", "");
  const by = recordField("by", identity ? "" : stored(NAME_KEPT_AS));
  const title = element("h2", "", `${verb} `, subject, ` in ${byId("home").textContent}`);
  const error = Object.assign(element("p", "bad"), { role: "alert" });
  const submit = element("button", verb === "Retire" ? "danger" : "main", verb);
  const cancel = button("", "Cancel", () => dialog().close());
  const form = element(
    "form",
    "",
    title,
    effects,
    field,
    element("label", "", "Reason, for the record", reason),
    !identity && element("label", "", "Your name, for the record", by),
    error,
    element("div", "acts", submit, cancel),
  );
  const isOpen = () => form.isConnected && dialog().open;
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    submit.disabled = true;
    update(error, null);
    if (!identity) stored(NAME_KEPT_AS, by.value);
    try {
      update(byId("done"), await send({ reason: reason.value, by: by.value }));
      if (isOpen()) dialog().close();
    } catch (failure) {
      if (isOpen()) update(error, faultOf(failure));
      else update(byId("done"), [title.textContent, ": ", faultOf(failure)]);
      submit.disabled = false;
    }
    turn();
  });
  act = null;
  dialog().ariaLabel = title.textContent;
  dialog().replaceChildren(form);
  dialog().showModal();
  form.querySelector("input")?.select();
}

/** @param {string} resource */
const jobPath = (resource) => `api/v1/jobs/${encodeURIComponent(resource)}`;

/** @type {(resource: string, schedule: string) => void} An empty `schedule` retires the whole job. */
function openRetire(resource, schedule) {
  const what = () => [schedule && ["the schedule ", named(schedule), " of "], named(resource)];
  const effect = schedule
    ? "Its due times are no longer expected. The job's runs and other schedules are kept."
    : "The cluster forgets this job's schedules and runs, and no longer reports it as missed. Its checkpoint is kept.";
  const caution = schedule
    ? "The next start with this schedule registers it again."
    : "The next start registers the job again, and runs even if its due time was already done.";
  openJobAct({
    verb: "Retire",
    subject: what(),
    effects: [sentence(effect), element("p", "note", "This does not stop the scheduler. ", caution)],
    async send(record) {
      const path = withQuery(jobPath(resource), { schedule, ...record });
      await ask(path, { method: "DELETE", patienceMs: acting.patienceMs });
      return ["Retired ", what(), "."];
    },
  });
}

/** @type {(resource: string, schedule: string, machine: string) => void} */
function openDismiss(resource, schedule, machine) {
  const what = () => [named(machine), " from ", named(resource)];
  openJobAct({
    verb: "Dismiss",
    subject: what(),
    effects: sentence(
      ["The machine is no longer expected to start the schedule ", named(schedule), ", so its warning ends. "],
      "This does not stop its scheduler: the machine's next start undoes the dismissal.",
    ),
    async send(record) {
      const path = withQuery(`${jobPath(resource)}/machines/${encodeURIComponent(machine)}`, { schedule, ...record });
      /** @type {{left: string[], ended: string[]}} */
      const { left, ended } = await ask(path, { method: "DELETE", patienceMs: acting.patienceMs });
      if (!left.length) return ["Nothing was changed: ", named(machine), " had already left this schedule."];
      return ["Dismissed ", what(), ".", ended.length > 0 && " No machine is left, so the schedule has ended."];
    },
  });
}

/** Reads a duration like "1h30m" as seconds; 0 if it is invalid.
 * @param {string} text */
function readDuration(text) {
  /** @type {Record<string, number>} */
  const units = { s: 1, m: 60, min: 60, h: 3600, d: 86400 };
  const parts = [...text.toLowerCase().matchAll(/ *(\d+(?:\.\d+)?) *(min|[smhd]) */gy)];
  const isWhole = parts.map(([part]) => part).join("").length === text.length;
  return isWhole ? Math.round(parts.reduce((sum, [, number, unit]) => sum + Number(number) * units[unit], 0)) : 0;
}

/** @param {string} resource */
function openPause(resource) {
  const length = recordField("for", "2h");
  const end = element("small", "dim");
  function showEnd() {
    const seconds = readDuration(length.value);
    const isValid = seconds > 0 && seconds <= PAUSE_S_MAX;
    length.setCustomValidity(isValid ? "" : "Enter a duration of at most 30 days, such as 30m, 2h or 7d.");
    update(end, isValid ? ["Until ", dueClock(now() + 1000 * seconds)] : length.validationMessage);
  }
  length.addEventListener("input", showEnd);
  showEnd();
  openJobAct({
    verb: "Pause",
    subject: named(resource),
    effects: sentence(
      "Starts are skipped on all machines, and their due times are neither missed nor caught up. ",
      "A run in progress goes on.",
    ),
    field: element("label", "", "For how long, such as 30m, 2h or 7d", length, end),
    async send({ reason, by }) {
      const body = { for: readDuration(length.value), reason, by: by || undefined };
      await ask(`${jobPath(resource)}/pause`, { method: "PUT", body, patienceMs: acting.patienceMs });
      return ["Paused ", named(resource), "."];
    },
  });
}

/** @param {string} resource */
const openResume = (resource) =>
  openJobAct({
    verb: "Resume",
    subject: named(resource),
    effects: sentence("The job runs again from its next start. Skipped due times are not caught up."),
    async send(record) {
      await ask(withQuery(`${jobPath(resource)}/pause`, record), { method: "DELETE", patienceMs: acting.patienceMs });
      return ["Resumed ", named(resource), "."];
    },
  });

/** @type {(resource: string, schedule: string) => HTMLElement} */
const retireButton = (resource, schedule) =>
  keyed(
    `retire ${schedule}`,
    button("plain", schedule ? "Retire this schedule…" : "Retire this job…", () => openRetire(resource, schedule)),
  );

/** @type {(resource: string, schedule: string, machine: string, cluster: ClusterBody) => Part} */
function dismissButton(resource, schedule, machine, cluster) {
  const isSupported = isUpToDate(cluster) && (cluster.clusterVersion ?? 1) >= DEPARTURES_VERSION;
  // A browser takes these two names for steps in the path, and would send the request to another route.
  if (!isSupported || !mayBreak(resource) || machine === "." || machine === "..") return null;
  const made = button("plain", "Dismiss…", () => openDismiss(resource, schedule, machine));
  return keyed("dismiss", Object.assign(made, { ariaLabel: `Dismiss ${readable(machine)}…` }));
}

/** @type {(job: JobBody, cluster: ClusterBody) => Part} */
function pauseButtons({ resource, paused }, cluster) {
  if (!mayBreak(resource) || (cluster.clusterVersion ?? 1) < PAUSES_VERSION) return null;
  const pause = button("", paused ? "Change the pause…" : "Pause…", () => openPause(resource));
  const resume = paused && button("main", "Resume…", () => openResume(resource));
  return element("div", "acts", keyed("pause", pause), resume && keyed("resume", resume));
}
