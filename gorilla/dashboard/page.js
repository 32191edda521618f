// @ts-check
// Which view is shown, and when it is drawn. That is in the address, so it can be reloaded, bookmarked and shared.

/** @typedef {{view: string, name: string, query: URLSearchParams}} Place */
/** @typedef {(cluster: ClusterBody) => Part} Painter Makes a view from what is known; it waits for nothing. */
/** @typedef {{findings: FindingBody[], failure?: Failure}} Examined */

/** Each view asks the node for what it needs, and returns its painter. Its title, if it has one, is shown at once.
 * @type {Map<string, {title: string, open: (at: Place, cluster: Promise<ClusterBody>) => Promise<Painter>}>} */
const VIEWS = new Map([
  ["", { title: "", open: nowView }],
  ["find", { title: "", open: findView }],
  ["lock", { title: "", open: lockView }],
  ["jobs", { title: "Jobs", open: jobsView }],
  ["past", { title: "What happened", open: pastView }],
  ["cluster", { title: "Cluster", open: clusterView }],
  ["start", { title: "Start here", open: startView }],
]);
const COUNT_MS = 1000;
const PLACES_KEPT = 100;
const SIGNED_OUT = "Signed out";

/** What the node said last. */
const shown = {
  /** @type {ClusterBody | null} */ cluster: null,
  /** @type {Examined} */ examined: { findings: [] },
  /** @type {Painter | null} */ painter: null,
  /** How many locks and jobs need attention, if the view shows them. */ concernCount: 0,
  /** @type {TabAlarm | null} */ tabAlarm: null,
  /** Whether a lock's view belongs to the tab Jobs; while it loads, that follows the previous view. */ isJob: false,
  seenAt: 0,
  isStale: false,
};
const drawing = { timer: 0, number: 0, isRunning: false, isDue: false, isChanged: false, beganAt: 0 };

/** How far each entry of the browser's history was scrolled, and where the present one is yet to return to. */
const scrolls = { byEntry: new Map(), entry: 0, wanted: 0 };

/** @param {string} text */
function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** @returns {Place} */
function place() {
  const [, view = "", rest = ""] = /^#?\/?([^/?]*)(.*)$/s.exec(location.hash) ?? [];
  if (view === "lock" && rest.length > 1)
    return { view, name: decoded(rest.slice(1)).normalize(), query: new URLSearchParams() };
  const query = new URLSearchParams(rest.slice(rest.indexOf("?") + 1));
  return { view: VIEWS.has(view) && view !== "lock" ? view : "", name: "", query };
}

const searchField = () => /** @type {HTMLInputElement} */ (byId("sought"));

/** Shows the view of the address with these parts; what is the same stays.
 * @param {Part} parts */
function show(parts) {
  const { view } = place();
  const title = VIEWS.get(view)?.title;
  if (view !== "lock") shown.isJob = view === "jobs";
  const tab = shown.isJob ? "jobs" : view === "find" || view === "lock" ? "" : view;
  for (const each of byId("views").querySelectorAll("a")) each.ariaCurrent = each.hash === `#/${tab}` ? "page" : null;
  update(byId("view"), [title && element("h1", "", title), parts]);
  showTab(shown.tabAlarm);
}

/** @param {HTMLElement} why Why the view is not there yet. */
const showEmpty = (why) => show([place().name && lockTop(place().name), why]);

function paint() {
  const { cluster, examined, painter } = shown;
  if (!cluster || shown.isStale || document.hidden || byId("live").hidden) return;
  showCluster(cluster.name);
  showZone();
  showHealth(cluster, alarms(cluster, examined.findings, examined.failure));
  if (!painter) return;
  shown.concernCount = 0;
  show(painter(cluster));
  showTab(tabAlarmOf(cluster, examined, shown.concernCount));
  if (!scrolls.wanted) return;
  scrollTo(0, scrolls.wanted);
  if (scrollY >= scrolls.wanted - 1 || !byId("view").querySelector(".loading")) scrolls.wanted = 0;
}

// What one caller saw is not for the next one.
function forgetShown() {
  answers.clear();
  Object.assign(shown, { cluster: null, painter: null, seenAt: 0 });
  lockShown = null;
  showCluster("Gorilla");
  showTab(null);
}

/** The page is shown without findings too, unless the caller has to sign in or has changed.
 * @type {(failure: Failure) => Examined} */
function withoutFindings(failure) {
  if (failure.status === 401 || failure.isOutdated) throw failure;
  return { findings: [], failure };
}

/** @param {() => boolean} isCurrent Whether no later refresh has taken over. */
async function refresh(isCurrent) {
  await recognise();
  const here = location.hash;
  /** @type {Promise<ClusterBody>} */
  const asked = ask("api/v1/cluster");
  // Both need the same right, and each refusal is on record.
  const findings = asked.then(() => /** @type {Promise<Examined>} */ (ask("api/v1/cluster/findings")));
  const opened = VIEWS.get(place().view)?.open(place(), asked);
  opened?.catch(() => {}); // seen to below, after the cluster is shown
  const [cluster, examined] = await Promise.all([asked, findings.catch(withoutFindings)]);
  if (!isCurrent()) return;
  Object.assign(shown, { cluster, examined });
  // What failed while the node was away says nothing about its database.
  if (shown.isStale) answers.clear();
  noteMembers(cluster);
  noteMode(cluster.access?.mode);
  paint();
  const painter = await opened;
  if (!isCurrent() || (here !== location.hash && place().view === "find")) return;
  Object.assign(shown, { painter, seenAt: now(), isStale: false });
  byId("live").classList.remove("stale");
  paint();
}

/** @param {unknown} failure */
function failureLabel(failure) {
  const status = failure instanceof Failure ? failure.status : 0;
  return status === 401 ? SIGNED_OUT : status === 403 ? "Refused" : "No response";
}

/** What was shown stays, but greyed, without buttons, and with its lengths of time stopped.
 * @type {(reason: string, label: string) => void} */
function outOfDate(reason, label) {
  const { cluster, painter, seenAt } = shown;
  const others = cluster?.members.filter((member) => member.name !== cluster.node) ?? [];
  const since = seenAt > 0 && [
    " Last seen at ",
    clock(seenAt, true),
    painter ? "; the data below is out of date." : ".",
  ];
  banners([["bad", bold(reason), since, others.length > 0 && [" Continue on ", listed(others.map(pageOf)), "."]]]);
  showDot("bad", label);
  showTab({ grade: "bad", text: label });
  shown.isStale = true;
  byId("live").classList.add("stale");
  if (!painter) showEmpty(remark("This view can't be shown until the node responds."));
}

/** Returns after how long to try again; null: not by itself.
 * @type {(failure: unknown) => number | null} */
function fail(failure) {
  if (!(failure instanceof Failure)) {
    reportError(failure);
    outOfDate("This page can't display the node's response. Reload the page.", failureLabel(failure));
  } else if (failure.isOutdated) return 0;
  else if (failure.status === 401) return refuse(failure.message);
  else outOfDate(failure.message, failureLabel(failure));
  return pace.redrawMs;
}

// Draws now. Then it draws again when something has changed, and after a while in any case.
async function turn() {
  clearTimeout(drawing.timer);
  drawing.isDue = true;
  if (drawing.isRunning || document.hidden) return;
  drawing.isRunning = true;
  const number = ++drawing.number;
  const isCurrent = () => drawing.number === number;
  let pauseMs = null;
  while (drawing.isDue) {
    Object.assign(drawing, { isDue: false, isChanged: false, beganAt: Date.now() });
    try {
      await refresh(isCurrent);
      pauseMs = isLive() ? pace.calmMs : pace.redrawMs;
    } catch (failure) {
      if (isCurrent()) pauseMs = fail(failure);
    }
    if (!isCurrent()) return;
  }
  drawing.isRunning = false;
  if (pauseMs !== null) drawing.timer = setTimeout(turn, pauseMs);
  if (drawing.isChanged) redrawSoon();
}

function redrawSoon() {
  drawing.isChanged = true;
  if (drawing.isRunning || (!byId("entrance").hidden && byId("live").hidden)) return;
  clearTimeout(drawing.timer);
  drawing.timer = setTimeout(turn, Math.max(0, drawing.beganAt + pace.redrawMs - Date.now()));
}

function noteEntry() {
  if (scrolls.byEntry.size >= PLACES_KEPT) scrolls.byEntry.delete(scrolls.byEntry.keys().next().value);
  scrolls.byEntry.set(scrolls.entry, scrollY);
  if (!history.state) history.replaceState(Math.random(), "");
  scrolls.entry = history.state;
  scrolls.wanted = scrolls.byEntry.get(scrolls.entry) ?? 0;
}

// The address has changed. The new view begins at once, and does not wait for the requests of the old one.
function arrive() {
  noteEntry();
  shown.painter = null;
  Object.assign(drawing, { number: drawing.number + 1, isRunning: false });
  for (const known of answers.values()) if (known.answer) Object.assign(known, { keptMs: 0, until: 0 });
  for (const id of ["view", "done"]) byId(id).replaceChildren();
  if (document.activeElement !== searchField()) searchField().value = place().query.get("q") ?? "";
  showEmpty(loading());
  scrollTo(0, 0);
  turn();
}

// One step back leads to where the search began, however much was typed.
function search() {
  const text = searchField().value.trim();
  const address = text ? withQuery("#/find", { q: text }) : "#/";
  const isSearching = place().query.has("q");
  if (isSearching) history.replaceState(history.state, "", address);
  else history.pushState(null, "", address);
  // One search at a time: it may take a node seconds.
  if (isSearching && text) turn();
  else arrive();
}

/** Whoever has searched goes on in what was found; on a phone, the keyboard makes room for it.
 * @param {Event} event */
function openFound(event) {
  event.preventDefault();
  byId("view").focus({ preventScroll: true });
  const found = byId("view").querySelectorAll("td:first-child a");
  if (found.length === 1 && place().view === "find") /** @type {HTMLElement} */ (found[0]).click();
}

/** @param {KeyboardEvent} event */
function reachForSearch(event) {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target instanceof HTMLInputElement || dialog().open)
    return;
  event.preventDefault();
  searchField().select();
}

history.scrollRestoration = "manual";
addEventListener("hashchange", () => {
  // A screen reader begins to read at the new view.
  byId("view").focus({ preventScroll: true });
  dialog().close();
  arrive();
});
addEventListener("keydown", reachForSearch);
document.addEventListener("visibilitychange", () => {
  if (document.hidden) leaveStream();
  planBackgroundCheck();
  turn();
});
byId("search").addEventListener("submit", openFound);
byId("search").addEventListener("input", search);
byId("entrance").addEventListener("submit", signIn);
byId("enter").addEventListener("click", offerToSignIn);
byId("leave").addEventListener("click", signOut);
byId("other-zone").addEventListener("click", () => {
  switchZone();
  paint();
});
setInterval(() => {
  if (document.hidden) return;
  if (!shown.isStale) countOn();
  if (shown.seenAt) keepStream();
}, COUNT_MS);
showZone();
arrive();
planBackgroundCheck();
