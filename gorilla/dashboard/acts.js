// Asking a holder to release a lock, and forcing the release. Both concern only the hold that was shown.
const NAME_KEPT_AS = "gorilla-name", ACT_PATIENCE_MS = 10000;
const isOffered = document.body.dataset.actions !== "off";
let lockShown = null, act = null;

// The name for the record is remembered, where the browser allows it.
function keptName(name) {
  try {
    if (name) localStorage.setItem(NAME_KEPT_AS, name);
    return localStorage.getItem(NAME_KEPT_AS) || "";
  } catch { return ""; }
}

// sh, bash, zsh and fish read the same text that a person sees, whatever is in it.
function quoted(text) {
  if (/^[\w@+:,./][\w@%+=:,./-]*$/.test(text)) return text;
  const octal = (one) => [...new TextEncoder().encode(one)].map((byte) => "\\" + byte.toString(8).padStart(3, "0")).join("");
  // fish reads a backslash between single quotes as an escape.
  const written = text.replace(/['\\]/g, "'\\$&'").replace(UNSEEN, (one) => "'\"$(printf '" + octal(one) + "')\"'");
  return "'" + written + "'";
}

function commandOf(isForced, hold, { reason, by }) {
  const words = ["gorilla lock", isForced ? "force-release" : "request-release", "--endpoint", quoted(nodeAddress()), "--reason", quoted(reason || "…")];
  if (by) words.push(isForced ? "--by" : "--owner", quoted(by));
  if (isForced) words.push("--fencing-token", hold.fencingToken, "--yes");
  return [...words, ...(hold.resource.startsWith("-") ? ["--"] : []), quoted(hold.resource)].join(" ");
}

// Works without encryption too, where a page may not use the clipboard otherwise.
function copyButton(code) {
  const button = element("button", "copy", "Copy");
  button.type = "button";
  button.addEventListener("click", () => {
    getSelection().selectAllChildren(code);
    button.textContent = document.execCommand("copy") ? "Copied" : "Press Ctrl+C";
  });
  return button;
}

const command = (code) => element("div", "command", code, copyButton(code));

function consequences(isForced, hold, state) {
  const owner = () => element("strong", "", named(hold.owner)), others = state.holders.length - 1, [next] = state.waiters;
  if (!isForced) {
    return [element("p", "", owner(), others ? " and " + count(others, "other holder", "other holders") + " see the request when they next extend the lock, and decide" : " sees the request when it next extends the lock, and decides", " what to do. Nothing is taken away.")];
  }
  const after = next ? [named(next.owner), " is next in the queue."] : ["Nobody is waiting for it."];
  return [
    element("p", "", owner(), " loses this lock at once. ", ...(others ? [count(others, "other holder keeps", "other holders keep") + " it. "] : []), ...after),
    element("p", "note", named(hold.owner), " is not stopped: it may go on working until it next extends or checks the lock. Make sure that it has stopped, or that what it works on refuses old fencing tokens."),
  ];
}

async function forceRelease(hold, { reason, by }) {
  const query = new URLSearchParams({ reason, fencingToken: hold.fencingToken, ...(by ? { by } : {}) });
  await ask("api/v1/locks/" + encodeURIComponent(hold.resource) + "?" + query, { method: "DELETE", patienceMs: ACT_PATIENCE_MS });
  return " no longer holds this lock.";
}

async function requestRelease(hold, { reason, by }) {
  const path = "api/v1/locks/" + encodeURIComponent(hold.resource);
  const { holders } = await ask(path, { patienceMs: ACT_PATIENCE_MS });
  if (!holders.some((each) => each.fencingToken === hold.fencingToken)) throw Object.assign(new Error("This hold has ended in the meantime. Nothing was requested."), { code: "ended" });
  await ask(path + "/request-release", { method: "POST", body: { owner: by, reason }, patienceMs: ACT_PATIENCE_MS });
  return " was asked to release this lock.";
}

function field(label, name, value) {
  const input = Object.assign(element("input"), { name, required: true, maxLength: 255, value, autocomplete: "off" });
  return element("label", "", label, input);
}

function openAct(isForced, fencingToken) {
  const state = lockShown, hold = state.holders.find((each) => each.fencingToken === fencingToken);
  if (!hold) return;
  const { identity } = caller.known, dialog = byId("act"), code = element("code"), fault = element("p", "bad");
  fault.role = "alert";
  const go = element("button", isForced ? "danger" : "main", isForced ? "Force release" : "Request release"), cancel = element("button", "", "Cancel");
  cancel.type = "button";
  const title = element("h2", "", isForced ? "Force the release of " : "Request the release of ", named(hold.resource));
  const told = element("div", "", ...consequences(isForced, hold, state));
  const form = element("form", "", title, told, field("Reason, for the record", "reason", ""),
    ...(identity ? [] : [field("Your name, for the record", "by", keptName())]), fault, element("div", "acts", go, cancel), element("p", "dim", "The same in a shell:"), command(code));
  const given = () => ({ by: identity && !isForced ? identity : "", ...Object.fromEntries(new FormData(form)) });
  const write = () => { code.textContent = commandOf(isForced, hold, given()); };
  form.addEventListener("input", write);
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    go.disabled = act.isBusy = true;
    fault.textContent = "";
    try {
      if (!identity) keptName(given().by);
      const done = await (isForced ? forceRelease : requestRelease)(hold, given());
      dialog.close();
      byId("done").replaceChildren(named(hold.owner), done);
      turn();
    } catch (failure) {
      fault.textContent = failure.code ? visible(failure.message) : "The node has not answered. Look at the lock again before you repeat this.";
      go.disabled = act.isBusy = false;
      turn();
    }
  });
  cancel.addEventListener("click", () => dialog.close());
  write();
  act = { isForced, hold, told, fault, go, isBusy: false };
  dialog.ariaLabel = title.textContent;
  dialog.replaceChildren(form);
  dialog.showModal();
  form.elements.reason.focus();
}

// What the dialog says is true for as long as it is open.
function followAct(state) {
  if (!act || act.isBusy || !byId("act").open) return;
  const { isForced, hold, told, fault, go } = act, [holder] = state.holders;
  if (state.holders.some((each) => each.fencingToken === hold.fencingToken)) return update(told, consequences(isForced, hold, state));
  go.disabled = true;
  update(fault, [named(hold.owner), element("span", "", " no longer holds this lock", ...(holder ? [": ", named(holder.owner), " does."] : ["."]))]);
}

addEventListener("hashchange", () => byId("act").close());

function actButton(isForced, hold) {
  const button = element("button", isForced ? "danger" : "", isForced ? "Force release…" : "Request release…");
  button.type = "button";
  button.dataset.hold = hold.fencingToken;
  button.addEventListener("click", () => openAct(isForced, hold.fencingToken));
  return button;
}

// What the caller can do about a hold, or why nothing.
function actsOn(hold, isFirst) {
  if (!isOffered) return [];
  if (may("break", hold.resource)) return [element("div", "acts", ...(isFirst ? [actButton(false, hold)] : []), actButton(true, hold))];
  if (!isFirst) return [];
  return [element("p", "dim", "You can't end this hold or request its release: ", named(caller.known.identity || "you"), " does not have the right “break” for this lock.")];
}
