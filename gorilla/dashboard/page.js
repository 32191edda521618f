// What is shown is in the address, so that it can be reloaded, bookmarked and pasted into a chat.
const VIEWS = new Map([
  ["", nowView], ["find", findView], ["lock", lockView], ["past", pastView], ["cluster", clusterView], ["start", startView],
]);
const COUNT_MS = 1000;
let timer = 0, running = false, isDue = false, isChanged = false, drawnAt = 0, shownAt = null, lastSeen = null, lastMembers = [];

function decoded(text) {
  try { return decodeURIComponent(text); } catch { return text; }
}

function place() {
  const [, view, rest] = /^#?\/?([^/?]*)(.*)$/s.exec(location.hash);
  if (view === "lock" && rest.length > 1) return { view, name: decoded(rest.slice(1)).normalize() };
  return { view: VIEWS.has(view) && view !== "lock" ? view : "", query: new URLSearchParams(rest.slice(rest.indexOf("?") + 1)) };
}

function markPlace({ view, name, query }) {
  if (document.activeElement !== byId("sought")) byId("sought").value = query && query.get("q") || "";
  for (const each of document.querySelectorAll("#views a")) each.ariaCurrent = each.hash === "#/" + view ? "page" : null;
  const title = name ? readable(name) : view ? document.querySelector("#views [aria-current]")?.textContent : "";
  document.title = (title ? title + " · " : "") + "Gorilla";
}

// A new view begins at its top, and a screen reader begins to read there.
function show(parts, here) {
  if (shownAt === here) return update(byId("view"), parts);
  byId("view").replaceChildren(...parts);
  byId("done").textContent = "";
  if (shownAt !== null && !byId("search").contains(document.activeElement)) {
    byId("view").focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  shownAt = here;
}

async function refresh() {
  await recognise();
  const here = location.hash, at = place(), asked = ask("api/v1/cluster");
  // Both need the same right, and each refusal is on record.
  const examined = asked.then(() => ask("api/v1/cluster/findings"));
  const drawn = VIEWS.get(at.view)(at, asked, examined);
  drawn.catch(() => {}); // seen to below, after the cluster is shown
  const [cluster, { findings, failure }] = await Promise.all([asked, examined.catch(withoutFindings)]);
  const told = alarms(cluster, findings, failure);
  lookAtThePast(cluster.history);
  noteMode(cluster.access && cluster.access.mode);
  lastMembers = cluster.members.filter((member) => member.name !== cluster.node);
  showHealth(cluster, told);
  banners(told);
  const parts = await drawn;
  lastSeen = new Date();
  byId("live").classList.remove("stale");
  if (here !== location.hash) return;
  markPlace(at);
  show(parts, here);
}

// What was shown stays, but not below another address, nor does the line that says how well all is.
function outOfDate(reason) {
  const isShown = shownAt === location.hash;
  const since = lastSeen ? [" Last seen " + lastSeen.toLocaleTimeString() + (isShown ? "; the data below is out of date." : ".")] : [];
  const others = lastMembers.length ? [" Go on at ", ...listed(lastMembers.map(pageOf)), "."] : [];
  banners([["bad", reason, ...since, ...others]]);
  byId("live").classList.add("stale");
  byId("health").replaceChildren();
  if (isShown) return;
  shownAt = undefined;
  markPlace(place());
  update(byId("view"), [element("p", "dim", "This view can't be shown until the node answers.")]);
}

// Returns after how long to try again; null: not by itself.
function fail(failure) {
  if (failure.isOutdated) return 0;
  if (failure.status === 401) return refuse(failure.message);
  if (failure.status === 403) banners([["warn", failure.message]]);
  else outOfDate(failure.code ? failure.message : "This node can't be reached.");
  return pace.redrawMs;
}

// Draws now. Then it draws again when something has changed, and after a while in any case.
async function turn() {
  clearTimeout(timer);
  isDue = true;
  if (running || document.hidden) return;
  running = true;
  let pauseMs = null;
  while (isDue) {
    isDue = isChanged = false;
    drawnAt = Date.now();
    try { await refresh(); pauseMs = isLive() ? pace.calmMs : pace.redrawMs; } catch (failure) { pauseMs = fail(failure); }
  }
  running = false;
  if (pauseMs !== null) timer = setTimeout(turn, pauseMs);
  if (isChanged) redrawSoon();
}

function redrawSoon() {
  isChanged = true;
  if (running || !byId("entrance").hidden && byId("live").hidden) return;
  clearTimeout(timer);
  timer = setTimeout(turn, Math.max(0, drawnAt + pace.redrawMs - Date.now()));
}

function everySecond() {
  if (document.hidden) return;
  countOn();
  if (lastSeen) keepStream();
}

function showOrHide() {
  if (document.hidden) leaveStream();
  turn();
}

// One step back leads to where the search began, however much was typed.
function search() {
  const text = byId("sought").value.trim(), isSearching = place().view === "find";
  history[isSearching ? "replaceState" : "pushState"](null, "", text ? "#/find?" + new URLSearchParams({ q: text }) : "#/");
  turn();
}

// Whoever has searched goes on in what was found; on a phone, the keyboard makes room for it.
function openFound(event) {
  event.preventDefault();
  byId("view").focus({ preventScroll: true });
  const found = document.querySelectorAll("#view td:first-child a");
  if (found.length === 1 && place().view === "find") found[0].click();
}

function reachForSearch(event) {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || /^(INPUT|TEXTAREA)$/.test(event.target.tagName) || byId("act").open) return;
  event.preventDefault();
  byId("sought").select();
}

document.addEventListener("visibilitychange", showOrHide);
addEventListener("hashchange", turn);
addEventListener("keydown", reachForSearch);
byId("search").addEventListener("submit", openFound);
byId("search").addEventListener("input", search);
byId("entrance").addEventListener("submit", signIn);
byId("enter").addEventListener("click", offerToSignIn);
byId("leave").addEventListener("click", signOut);
setInterval(everySecond, COUNT_MS);
turn();
