// @ts-check
// The view of one lock: who has it, whether that is unusual, who waits, and who had it before.

const WAITERS_MAX = 100;
const HOLDERS_MAX = 24;
const HOLDS_MAX = 8;
const LINK_NAME_MAX = 24;

/** @param {Part[]} parts */
const sentence = (...parts) => element("p", "", parts);

/** @type {(name: string, ...acts: Parts) => HTMLElement} */
const lockTop = (name, ...acts) => element("div", "top", element("h1", "", lockName(name)), acts);

/** What the owner attached: names with values where it gave objects.
 * @type {(hold: HeldLockBody) => string[][]} */
function notesOf({ metadata }) {
  const notes = Array.isArray(metadata) ? metadata : [];
  const pairs = notes.flatMap((one) =>
    one instanceof Object && !Array.isArray(one) ? Object.entries(one) : [["Note", one]],
  );
  return pairs.map(([name, value]) => [name, typeof value === "string" ? value : JSON.stringify(value)]);
}

/** The first link that a holder gave: usually to where its work can be seen, and stopped.
 * @param {HeldLockBody} hold */
function workLink(hold) {
  for (const [name, text] of [...notesOf(hold), ["Note", hold.reason ?? ""]]) {
    const [, address] = aroundAddresses(readable(text));
    const isNamed = name !== "Note" && name.length <= LINK_NAME_MAX;
    if (address) return linkOut(address, element("span", "", "Open ", isNamed ? named(name) : "its link", " ↗"));
  }
  return null;
}

/** @type {(state: LockStateBody, why: ExplanationBody) => Part} */
function headline({ holders, concern, lastRun }, why) {
  const [first] = holders;
  if (concern?.run) {
    const { label, owner, at } = concern.run;
    return [
      "The run for ",
      bold(dueTimeOf(label, instant(at))),
      " ",
      element("em", "", runEnd(concern.run)),
      " at ",
      clock(at),
      ", run by ",
      named(owner),
      ".",
    ];
  }
  if (!first) {
    const pause = why.lockDelay
      ? [" ", named(why.lockDelay.owner), " lost it and may still be working, so a policy keeps it free for another "]
      : " A policy delays the next grant for another ";
    const last = lastRun && [
      " The run for ",
      bold(dueTimeOf(lastRun.label, instant(lastRun.at))),
      ` ${runEnd(lastRun)} at `,
      clock(lastRun.at),
      ".",
    ];
    return ["Nobody holds this lock.", why.cooling ? [pause, left(why.cooling), "."] : last];
  }
  if (concern?.kind === "silent") {
    return [
      element("em", "", "No sign of life"),
      " from ",
      bold(named(concern.owner)),
      " for ",
      element("em", "", age(concern.since)),
      ".",
    ];
  }
  const length = concern ? element("em", "", age(first.createdAt)) : age(first.createdAt);
  const usual = concern && [" It usually takes ", usualOf(concern), "."];
  if (holders.length === 1) return [bold(named(first.owner)), " has held this lock for ", length, ".", usual];
  return [
    `This lock has ${figure(holders.length)} holders; `,
    bold(named(first.owner)),
    " has held it longest, for ",
    length,
    ".",
    usual,
  ];
}

/** @param {LockStateBody} state */
function signOfLife({ holders, concern }) {
  if (concern?.kind === "silent")
    return "It may have stopped, or be working without extending the lock: find out before you force a release. ";
  if (concern?.run && !holders.length) return "Nobody has taken over. ";
  if (holders.length !== 1) return null;
  const [{ session, createdAt, createdAtMs, updatedAt, updatedAtMs }] = holders;
  if (session) return "It holds the lock through a session, which ends when its heartbeats stop. ";
  const isExtended = (updatedAtMs ?? updatedAt) !== (createdAtMs ?? createdAt);
  return isExtended ? ["It extended the lock ", age(updatedAt), " ago. "] : "It has not extended the lock yet. ";
}

/** @param {LockStateBody} state */
function queueSentence({ waiters, moreWaiters = 0, held }) {
  const waiting = waiters.length + moreWaiters;
  if (!waiters.length) return held && "Nobody is in the queue.";
  return [count(waiting, "is waiting, for ", "are waiting, the first for "), age(waiters[0].since), "."];
}

/** The limit of a counted lock, and where it comes from.
 * @param {LockStateBody} state */
function limitSentence({ limitInForce, holders }) {
  if (!limitInForce) return null;
  const { limit, policy } = limitInForce;
  const source =
    policy === undefined
      ? [`Its limit is ${figure(limit)}, the smallest that was requested.`]
      : ["The policy for ", policy ? named(policy) : "all locks", ` sets its limit to ${figure(limit)}.`];
  const isOver = holders.length > limit;
  return sentence(source, isOver && " The holders keep it, but nobody else gets it until they are below the limit.");
}

/** What a holder, or the first in the queue, waits for itself.
 * @param {ExplanationBody} why */
function chains({ holders, firstWaitsFor = [], resource }) {
  const links = [
    ...holders.flatMap((holder) => holder.waitsFor),
    ...firstWaitsFor.filter((one) => one.waitsFor !== resource),
  ];
  return links.map((one) =>
    sentence(
      named(one.owner),
      " is itself waiting for ",
      lockLink(one.waitsFor),
      one.holds ? ", held by " : ", behind ",
      named(one.heldBy),
      ".",
    ),
  );
}

/** The words about a job with problems. The page's own concern about the lock would name a second cause.
 * @type {(state: LockStateBody, why: ExplanationBody, job: JobBody) => Part} */
function problemWords(state, why, job) {
  const isExplained = state.concern?.run || stuckFinding(job);
  const lock = isExplained ? { ...state, concern: undefined } : state;
  const pause = pauseSentence(job);
  return [
    problemsOf(job).map((finding, at) => findingInFull(job, finding, at === 0)),
    pause && sentence(pause, " Starts are skipped until then."),
    sentence(lastSuccessText(job), "."),
    sentence((state.held || why.cooling) && [headline(lock, why), " "], signOfLife(lock), queueSentence(state)),
  ];
}

/** @type {(state: LockStateBody, why: ExplanationBody, job: JobBody | null) => Part} */
function lockWords(state, why, job) {
  const isIdle = !state.held && !state.concern && !why.cooling;
  const pause = job && pauseSentence(job);
  return [
    element("p", "lead", (isIdle && job && (pause || idleHeadline(job))) || headline(state, why)),
    pause &&
      sentence(!isIdle && [pause, " "], "Starts are skipped until then.", isIdle && [" ", lastSuccessText(job), "."]),
    sentence(signOfLife(state), queueSentence(state)),
  ];
}

/** @type {(state: LockStateBody, why: ExplanationBody, job: JobBody | null, cluster: ClusterBody) => HTMLElement} */
function verdict(state, why, job, cluster) {
  const hasProblem = job && problemsOf(job).length > 0;
  const { holders, concern } = state;
  const hold =
    holders.find((one) => one.fencingToken === concern?.fencingToken) ?? (holders.length === 1 ? holders[0] : null);
  const work = hold && workLink(hold);
  const words = hasProblem ? problemWords(state, why, job) : lockWords(state, why, job);
  return element(
    "div",
    concern || hasProblem ? "verdict concern" : "verdict",
    element("div", "", words, limitSentence(state), chains(why)),
    work && Object.assign(work, { className: "button main" }),
    job && pauseButtons(job, cluster),
  );
}

/** @param {ExplanationBody} why */
const spellingsNote = ({ otherSpellings }) =>
  otherSpellings &&
  element(
    "p",
    "note",
    bold("This lock does not exclude ", listed(otherSpellings.map(lockLink)), "."),
    " The names differ only in percent-encoding. If they are meant to be one lock, a client encodes the name twice.",
  );

/** Without a leader, this node knows only how it was. No holder is to blame for its silence.
 * @param {LockStateBody} state */
function pausedVerdict({ holders }) {
  const who = holders.length > 1 ? figure(holders.length) : holders.length ? bold(named(holders[0].owner)) : "Nobody";
  const lead = element("p", "lead", who, " held this lock when this node last had a leader.");
  return element(
    "div",
    "verdict paused",
    element(
      "div",
      "",
      lead,
      sentence("Nobody can acquire, extend or release it here now, so a holder's silence is not its own fault."),
    ),
  );
}

/** @type {(hold: HeldLockBody, isServed: boolean) => Part} */
function holdFacts(hold, isServed) {
  const asked = hold.releaseRequested;
  const since = instant(hold.createdAt);
  const unless = hold.session ? "unless its session sends a heartbeat" : "unless it is extended";
  return facts([
    ["Reason", hold.reason && worded(hold.reason)],
    ...notesOf(hold).map(([name, value]) => [named(name), worded(value)]),
    ["Since", clock(since, true), offsetMs(since) !== 0 && element("small", "", `${hold.createdAt.slice(11)} UTC`)],
    ["Expires", isServed && ["in ", left(hold.timeout), " ", element("small", "", unless)]],
    ["Identity", hold.identity && named(hold.identity)],
    ["Session", hold.session],
    ["Fencing token", hold.fencingToken],
    [
      "Release requested",
      asked &&
        element(
          "span",
          "warn",
          "by ",
          named(asked.by),
          " at ",
          clock(asked.at),
          asked.reason && [": ", worded(asked.reason)],
        ),
    ],
  ]);
}

/** Those who have held it longest come first: a lock may have a thousand holders.
 * @type {(state: LockStateBody, isServed: boolean) => Part} */
function holdersPart({ holders, concern, mode, limit, limitInForce }, isServed) {
  const told = holders.filter((hold, at) => at < HOLDERS_MAX || hold.fencingToken === concern?.fencingToken);
  const hasActs = isServed && mayBreak(holders[0].resource);
  const rows = told.map((hold) => {
    const summary = element(
      "summary",
      hold.fencingToken === concern?.fencingToken ? "warn" : "",
      named(hold.owner),
      hold.reason && [" · ", named(hold.reason)],
    );
    return {
      key: hold.fencingToken,
      cells: [element("details", "", summary, holdFacts(hold, isServed)), age(hold.createdAt), actButton(true, hold)],
    };
  });
  const more = holders.length - told.length;
  return section(
    "Holders",
    mode === "shared" ? "shared" : `${figure(holders.length)} of ${figure(limitInForce?.limit ?? limit)} taken`,
    table("Holders", [["Holder", "text"], ["Held for", "num"], ...(hasActs ? [["Action", "act"]] : [])], rows),
    more > 0 &&
      remark(
        `${count(more, "other holds", "others hold")} it, too. `,
        element("code", "", "gorilla lock show"),
        " lists them all.",
      ),
  );
}

/** What a waiter wants, if that is not the same as for everybody.
 * @type {(waiter: WaiterBody, state: LockStateBody) => Part} */
function wishOf({ anyOf, resources, mode = "exclusive", limit = 1 }, state) {
  const others = (anyOf ?? resources ?? []).filter((resource) => resource !== state.resource);
  const names = [
    ...others.slice(0, NAMED_MAX).map(lockLink),
    ...(others.length > NAMED_MAX ? [`${others.length - NAMED_MAX} more`] : []),
  ];
  if (anyOf) return ["takes this lock or ", names.length ? listed(names) : "another", ", whichever is free first"];
  if (resources) return ["needs it together with ", names.length ? listed(names, " and ") : "others"];
  if (mode === state.mode && limit === state.limit) return null;
  if (state.limitInForce?.policy !== undefined) return null; // its own limit decides nothing
  return mode === "shared"
    ? "wants to share it"
    : limit > 1
      ? `wants it with up to ${limit} holders`
      : "wants it exclusively";
}

/** @type {(state: LockStateBody, estimate: number | null) => Part} */
function queuePart(state, estimate) {
  const rows = state.waiters.slice(0, WAITERS_MAX).map((waiter) => {
    const notes = [
      waiter.reason && worded(waiter.reason),
      wishOf(waiter, state),
      waiter.ready && "its turn has come",
    ].filter(Boolean);
    return [
      waiter.position,
      [bold(named(waiter.owner)), notes.map((note, at) => [at > 0 && " · ", note])],
      age(waiter.since),
    ];
  });
  const more = state.waiters.length - rows.length + (state.moreWaiters ?? 0);
  return (
    rows.length > 0 &&
    section(
      "Waiting",
      "first come, first served",
      table(
        "Waiting, in queue order",
        [
          ["No.", "place"],
          ["Owner", "text"],
          ["Waiting for", "num"],
        ],
        rows,
      ),
      more > 0 && remark(`${count(more, "more is waiting", "more are waiting")} behind them.`),
      estimate
        ? remark(`A new waiter would get the lock in about ${duration(estimate)}, based on recent hold times.`)
        : null,
    )
  );
}

/** How a hold ended, and the label that it was for; nothing for a plain release.
 * @type {(hold: HoldEntryBody) => Part} */
function endOf(hold) {
  const { endedBy, forcedBy, endReason, outcome, onceFor } = hold;
  /** @returns {Part} */
  function how() {
    if (endedBy === "forced")
      return element(
        "span",
        "bad",
        "force-released",
        forcedBy && [" by ", named(forcedBy)],
        endReason && [": ", worded(endReason)],
      );
    if (endedBy === "expired") return element("span", "bad", "lost: not extended in time");
    if (endedBy === "session")
      return endReason === SESSION_RAN_OUT
        ? element("span", "bad", "lost: its session expired")
        : "ended with its session";
    if (outcome) return element("span", outcome === "failed" ? "warn" : "", outcome, howItEnded(hold));
    return endedBy === "unknown" ? "not known how it ended" : !endedBy && "still held";
  }
  const end = how();
  return onceFor ? ["for ", dueTimeOf(onceFor, instant(hold.grantedAt)), end && ": ", end] : end;
}

/** @param {HoldEntryBody} hold */
const lengthOf = (hold) =>
  hold.endedAt === null ? age(hold.grantedAt) : hold.held !== undefined && duration(hold.held);

/** @type {(holds: HoldEntryBody[], state: LockStateBody) => Part} */
function pastHolds(holds, { holders, concern }) {
  /** The history is a moment behind: it must not contradict what the node says.
   * @type {HoldEntryBody[]} */
  const known = holds.map((hold) =>
    hold.endedBy || holders.some((one) => one.fencingToken === hold.fencingToken)
      ? hold
      : { ...hold, endedBy: "released", endedAt: "" },
  );
  const lengths = known.map((hold) => (hold.endedBy ? (hold.held ?? 0) : (now() - instant(hold.grantedAt)) / 1000));
  const rows = known.map((hold, at) => {
    const bar = element("i");
    bar.style.width = `${Math.round((100 * lengths[at]) / Math.max(...lengths, 1))}%`;
    const end = endOf(hold);
    return element(
      "li",
      concern?.kind === "overdue" && concern.fencingToken === hold.fencingToken ? "long" : "",
      clock(hold.grantedAt),
      element(
        "div",
        "what",
        named(hold.owner),
        element("span", "", hold.reason && [" · ", worded(hold.reason)], end && [" · ", end]),
        foldedFailure(hold.failure),
      ),
      element("span", "num", lengthOf(hold)),
      bar,
    );
  });
  return rows.length ? element("ul", "runs", rows) : remark("The history has no record of a holder.");
}

/** @type {(state: LockStateBody) => Recalled<HistoryBody>} */
function recentHistory({ resource, fencingToken, holders }) {
  const version = `${fencingToken} ${holders.length}`;
  return recalled(withQuery("api/v1/history", { resource, limit: HOLDS_MAX }), { version });
}

/** @type {(page?: HistoryBody) => HoldEntryBody[]} */
const holdsOf = (page) => page?.entries.filter((entry) => entry.kind === "hold") ?? [];

/** @type {(state: LockStateBody, cluster: ClusterBody) => Part} */
function historyPart(state, cluster) {
  if (!cluster.history.configured) return section("Recent holders", "", remark(NO_HISTORY));
  const known = recentHistory(state);
  const holds = whenKnown(known, "The history", (page) => pastHolds(holdsOf(page), state));
  const since = !known.answer?.cursor && known.answer?.since;
  const horizon = since && remark("Holds that ended before ", clock(since, true), " are not known.");
  return Object.assign(section("Recent holders", "bars show the hold time", holds, horizon), { id: "holds" });
}

/** @type {(state: LockStateBody, hasRunList: boolean) => Part} */
function resultParts({ checkpoint, lastRun }, hasRunList) {
  const lines = checkpoint && JSON.stringify(checkpoint.checkpoint, null, 2).split("\n");
  const value = element(
    "pre",
    "",
    element(
      "code",
      "",
      lines?.map((line) => [line, document.createTextNode("\n")]),
    ),
  );
  return [
    lastRun &&
      !hasRunList &&
      section(
        "Last scheduled run",
        "",
        facts([
          ["For", dueTimeOf(lastRun.label, instant(lastRun.at))],
          ["Outcome", runEnd(lastRun)],
          ["Run by", named(lastRun.owner)],
          ["Ended", clock(lastRun.at, true)],
        ]),
      ),
    checkpoint &&
      section(
        "Checkpoint",
        "passed to the next holder",
        Object.assign(value, { tabIndex: 0 }),
        facts([
          ["Saved by", named(checkpoint.savedBy)],
          ["At", clock(checkpoint.savedAt, true)],
        ]),
      ),
  ];
}

/** @type {(at: Place) => Promise<Painter>} */
async function lockView({ name }) {
  // A browser takes these two for steps in the path, however they are written.
  if (name === "." || name === "..")
    return () => [lockTop(name), sentence("A browser can't request a lock with this name; other clients can.")];
  const path = `api/v1/locks/${encodeURIComponent(name)}`;
  /** @type {Promise<[LockStateBody, ExplanationBody]>} */
  const asked = Promise.all([
    ask(`${path}?consistency=stale`, { parse: parseLockState }),
    ask(`${path}/explain?consistency=stale`),
  ]);
  const [found, job] = await Promise.all([orFailure(asked), askJob(name)]);
  return (cluster) => {
    if (found instanceof Failure) return [lockTop(name), whyNot(found)];
    const [state, why] = found;
    const isServed = isServing(cluster);
    const { holders } = state;
    const knownJob = job instanceof Failure ? null : job;
    const currentJob = isUpToDate(cluster) ? knownJob : null;
    shown.isJob = Boolean(knownJob);
    followAct(state, isServed);
    const main = [
      holders.length > 1 && holdersPart(state, isServed),
      queuePart(state, isServed && (!state.concern || state.concern.run) ? why.estimate : null),
      job instanceof Failure && section("Job", "", whyNot(job, "The job")),
      knownJob ? runsPart(knownJob, state, cluster) : historyPart(state, cluster),
    ];
    const side = [
      holders.length === 1 && section("This hold", "", holdFacts(holders[0], isServed)),
      knownJob && schedulesPart(knownJob, cluster),
      resultParts(state, Boolean(knownJob)),
      isServed && whyNoActs(state),
    ];
    return [
      lockTop(name, isServed && actsOn(state)),
      element("div", "", knownJob && descriptionPart(knownJob)),
      spellingsNote(why),
      isServed ? verdict(state, why, currentJob, cluster) : pausedVerdict(state),
      currentJob && warningNotes(currentJob),
      columns(main, side),
    ];
  };
}
