// @ts-check
// Asking a holder to release a lock, and forcing the release. Both concern only the hold that was shown.

const NAME_KEPT_AS = "gorilla-name";
const UNKNOWN_OUTCOME =
  "The node did not respond, so this may have taken effect. Check the lock again before you retry.";
const NO_LEADER = "The cluster has no leader now, so nothing can be done. Try again when it has one.";
const acting = { isOffered: document.body.dataset.actions !== "off", patienceMs: 10000 };

/** @type {LockStateBody | null} */
let lockShown = null;

/** The dialog that was opened last.
 * @type {{isForced: boolean, hold: HeldLockBody, told: HTMLElement, fault: HTMLElement, go: HTMLButtonElement, isBusy: boolean} | null} */
let act = null;

/** @typedef {{reason: string, by: string}} ActRecord */

const dialog = () => /** @type {HTMLDialogElement} */ (byId("act"));

/** sh, bash, zsh and fish read the same text that a person sees, whatever is in it.
 * @param {string} text */
function quoted(text) {
  if (/^[\w@+:,./][\w@%+=:,./-]*$/.test(text)) return text;
  /** @param {string} character */
  const octal = (character) =>
    [...new TextEncoder().encode(character)].map((byte) => `\\${byte.toString(8).padStart(3, "0")}`).join("");
  // fish reads a backslash between single quotes as an escape.
  return `'${text.replace(/['\\]/g, "'\\$&'").replace(UNSEEN, (one) => `'"$(printf '${octal(one)}')"'`)}'`;
}

/** A command line in which no name can be read as an option; `options` are quoted already.
 * @type {(start: string, names: string[], options: string[]) => string} */
function commandLine(start, names, options) {
  const hasDash = names.some((name) => name.startsWith("-"));
  const words = hasDash ? [...options, "--", ...names.map(quoted)] : [...names.map(quoted), ...options];
  return [start, ...words].join(" ");
}

/** @type {(isForced: boolean, hold: HeldLockBody, record: ActRecord) => string} */
function commandOf(isForced, hold, { reason, by }) {
  const verb = isForced ? "force-release" : "request-release";
  const words = ["gorilla lock", verb, "--endpoint", quoted(nodeAddress()), "--reason", quoted(reason || "…")];
  if (by) words.push(isForced ? "--by" : "--owner", quoted(by));
  if (isForced) words.push("--fencing-token", String(hold.fencingToken), "--yes");
  return [...words, ...(hold.resource.startsWith("-") ? ["--"] : []), quoted(hold.resource)].join(" ");
}

/** @type {(isForced: boolean, hold: HeldLockBody, state: LockStateBody) => Part} */
function consequences(isForced, hold, { holders, waiters, moreWaiters = 0 }) {
  const owner = bold(named(hold.owner));
  const others = holders.length - 1;
  if (!isForced) {
    const who = others
      ? ` and ${count(others, "other holder", "other holders")} see the request when they next extend the lock, and decide`
      : " sees the request when it next extends the lock, and decides";
    return sentence(owner, who, " what to do. The lock is not revoked.");
  }
  const after = waiters.length
    ? [
        count(waiters.length + moreWaiters, "request is waiting", "requests are waiting"),
        ", but a policy, a limit or a job's attempts may delay or prevent the next grant.",
      ]
    : "Nobody is waiting for it.";
  return [
    sentence(
      owner,
      " loses this lock at once. ",
      others > 0 && `${count(others, "other holder keeps", "other holders keep")} it. `,
      after,
    ),
    element(
      "p",
      "note",
      named(hold.owner),
      " is not stopped: it may keep working until it next extends or checks the lock. ",
      "Make sure that it has stopped, or that the protected resource rejects old fencing tokens. ",
      workLink(hold),
    ),
  ];
}

/** The hold is gone from the page afterwards, so the link to its work is kept here.
 * @param {HeldLockBody} hold */
const forcedAway = (hold) => [
  bold(named(hold.owner), " no longer holds this lock."),
  " Make sure that it has stopped. ",
  workLink(hold),
];

/** @type {(hold: HeldLockBody, record: ActRecord) => Promise<Part>} */
async function forceRelease(hold, record) {
  const path = withQuery(`api/v1/locks/${encodeURIComponent(hold.resource)}`, {
    ...record,
    fencingToken: hold.fencingToken,
  });
  await ask(path, { method: "DELETE", patienceMs: acting.patienceMs });
  return forcedAway(hold);
}

/** @type {(hold: HeldLockBody, record: ActRecord) => Promise<Part>} */
async function requestRelease(hold, { reason, by }) {
  const path = `api/v1/locks/${encodeURIComponent(hold.resource)}`;
  /** @type {LockStateBody} */
  const { holders } = await ask(path, { patienceMs: acting.patienceMs });
  if (!holders.some((each) => each.fencingToken === hold.fencingToken)) {
    throw failureOf("This hold has ended in the meantime. Nothing was requested.", { code: "ended" });
  }
  await ask(`${path}/request-release`, { method: "POST", body: { owner: by, reason }, patienceMs: acting.patienceMs });
  return [named(hold.owner), " was asked to release this lock."];
}

/** Only the node's own refusal says that nothing was done; an error of a proxy does not.
 * @param {unknown} failure */
function faultOf(failure) {
  if (!(failure instanceof Failure) || !failure.code) return UNKNOWN_OUTCOME;
  if (failure.code === "no_quorum") return "Nothing was done: the cluster had no leader. Try again when it has one.";
  return failure.status >= 500 && (failure.status !== 503 || failure.code === "http")
    ? UNKNOWN_OUTCOME
    : failure.message;
}

/** @type {(name: string, value: string) => HTMLInputElement} */
const recordField = (name, value) =>
  Object.assign(element("input"), { name, value, required: true, maxLength: 255, autocomplete: "off" });

/** @type {(isForced: boolean, fencingToken: number) => void} */
function openAct(isForced, fencingToken) {
  const hold = lockShown?.holders.find((each) => each.fencingToken === fencingToken);
  if (!lockShown || !hold) return;
  const { identity } = caller.known;
  const reason = recordField("reason", "");
  const by = recordField("by", identity ? (isForced ? "" : identity) : stored(NAME_KEPT_AS));
  const told = element("div", "", consequences(isForced, hold, lockShown));
  const fault = Object.assign(element("p", "bad"), { role: "alert" });
  const go = element("button", isForced ? "danger" : "main", isForced ? "Force release" : "Request release");
  const title = element(
    "h2",
    "",
    `${isForced ? "Force" : "Request"} the release of `,
    named(hold.resource),
    ` in ${byId("home").textContent}`,
  );
  const record = () => ({ reason: reason.value, by: by.value });
  const inShell = command(commandOf(isForced, hold, record()));
  const fields = [
    element("label", "", "Reason, for the record", reason),
    !identity && element("label", "", "Your name, for the record", by),
  ];
  const buttons = element(
    "div",
    "acts",
    go,
    button("", "Cancel", () => dialog().close()),
  );
  const form = element("form", "", title, told, fields, fault, buttons, remark("Equivalent command:"), inShell);
  const opened = { isForced, hold, told, fault, go, isBusy: false };
  form.addEventListener("input", () =>
    inShell.firstElementChild?.replaceChildren(...commandWords(commandOf(isForced, hold, record()))),
  );
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    go.disabled = opened.isBusy = true;
    update(fault, null);
    if (!identity) stored(NAME_KEPT_AS, by.value);
    try {
      const done = await (isForced ? forceRelease : requestRelease)(hold, record());
      if (act === opened) dialog().close();
      if (lockShown?.resource === hold.resource) update(byId("done"), done);
    } catch (failure) {
      // Closing the dialog does not take the request back.
      if (act === opened && dialog().open) update(fault, faultOf(failure));
      else update(byId("done"), [title.textContent, ": ", faultOf(failure)]);
      go.disabled = opened.isBusy = false;
    }
    turn();
  });
  act = opened;
  dialog().ariaLabel = title.textContent;
  dialog().replaceChildren(form);
  dialog().showModal();
  reason.focus();
}

/** What the dialog says is true for as long as it is open.
 * @type {(state: LockStateBody, isServed: boolean) => void} */
function followAct(state, isServed) {
  lockShown = state;
  if (!act || act.isBusy || !dialog().open) return;
  const { isForced, hold, told, fault, go } = act;
  const [holder] = state.holders;
  const isHeld = state.holders.some((each) => each.fencingToken === hold.fencingToken);
  go.disabled = !isHeld || !isServed;
  if (!isHeld) {
    if (isForced && fault.textContent === UNKNOWN_OUTCOME) update(byId("done"), forcedAway(hold));
    update(fault, [
      named(hold.owner),
      " no longer holds this lock",
      holder ? [": ", named(holder.owner), " does."] : ".",
    ]);
    return;
  }
  update(told, consequences(isForced, hold, state));
  if (!fault.textContent || fault.textContent === NO_LEADER) update(fault, !isServed && NO_LEADER);
}

/** @type {(isForced: boolean, hold: HeldLockBody) => HTMLElement} */
function actButton(isForced, { fencingToken }) {
  const made = button(isForced ? "danger" : "", isForced ? "Force release…" : "Request release…", () =>
    openAct(isForced, fencingToken),
  );
  // A button is never left for another hold than the one it was made for.
  return keyed(`${isForced} ${fencingToken}`, made);
}

/** @param {string} resource */
const mayBreak = (resource) => acting.isOffered && may("break", resource);

/** With several holders, each has its own button to force it.
 * @param {LockStateBody} state */
const actsOn = ({ resource, holders }) =>
  holders.length > 0 &&
  mayBreak(resource) &&
  element("div", "acts", actButton(false, holders[0]), holders.length === 1 && actButton(true, holders[0]));

/** @param {LockStateBody} state */
const whyNoActs = ({ resource, held }) =>
  held &&
  acting.isOffered &&
  !may("break", resource) &&
  element(
    "section",
    "",
    remark(
      "You can't end this hold or request its release: ",
      named(caller.known.identity || "you"),
      " does not have the “break” permission for this lock.",
    ),
  );
