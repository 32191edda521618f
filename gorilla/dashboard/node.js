// Requests to the node, and how well it and its cluster are.
const PATIENCE_MS = 4000, PAST_PATIENCE_MS = 6000, PAST_EVERY_MS = 10000;
// A node remembers 65,536 events: from an eighth of them on, the history is told to be behind.
const BEHIND_MAX = 8192;
const past = { asking: false, askAfter: 0, behind: null, isFailing: false };

// Addresses are relative, so that the page also works below a path of a proxy.
async function ask(path, { patienceMs = PATIENCE_MS, method = "GET", body } = {}) {
  const token = caller.token, headers = authorization();
  if (body) headers["Content-Type"] = "application/json";
  const answer = await fetch(path, { method, headers, body: body && JSON.stringify(body), signal: AbortSignal.timeout(patienceMs), cache: "no-store" });
  noteTime(answer);
  const told = answer.ok ? await answer.json() : await answer.json().catch(() => ({}));
  if (token !== caller.token) throw Object.assign(new Error("Somebody else has signed in."), { isOutdated: true });
  if (answer.ok) return told;
  throw Object.assign(new Error(told.detail || "HTTP " + answer.status), { code: told.code || "http", status: answer.status });
}

// Shows what was asked for, or why it is refused. Other failures concern the whole page.
async function orWhyNot(asked, show, showWhy = (why) => why) {
  let answer;
  try {
    answer = await asked;
  } catch (failure) {
    if (failure.status === 401 || !failure.code && failure.name !== "TimeoutError") throw failure;
    const why = failure.code ? failure.message : "The node has not answered in time.";
    return showWhy([element("p", "dim", why)]);
  }
  return show(answer);
}

// This node's address, for people and programs.
const nodeAddress = () => new URL(".", location.href).href.replace(/\/$/, "");

// Another node's page, at the address that the members know it by.
const pageOf = (member) => link((/^https?:/.test(member.http) ? "" : location.protocol + "//") + member.http + "/" + location.hash, member.name);

function listed(parts) {
  return parts.flatMap((part, at) => at === 0 ? [part] : [at === parts.length - 1 ? " or " : ", ", part]);
}

// How far the history is: a node that doesn't know asks the database now and then.
const behindOf = (history) => history.behind === null ? past.behind : history.behind;

async function lookAtThePast(history) {
  if (!history.configured || history.behind !== null || history.failingSince) {
    Object.assign(past, { behind: null, isFailing: false, askAfter: 0 });
    return;
  }
  if (past.asking || Date.now() < past.askAfter) return;
  past.asking = true;
  try {
    const answer = await ask("api/v1/history?limit=1", { patienceMs: PAST_PATIENCE_MS });
    past.behind = answer.completeUpTo ? answer.completeUpTo.behind : null;
    past.isFailing = false;
  } catch (failure) {
    if (failure.code === "archive_unavailable" || failure.name === "TimeoutError") past.isFailing = true;
  }
  past.askAfter = Date.now() + PAST_EVERY_MS;
  past.asking = false;
}

function historyAlarm(history) {
  if (!history.configured || history.failingSince) return "";
  if (past.isFailing) return "The history can't be read; locks still work. The node's log says more.";
  const behind = behindOf(history);
  return behind > BEHIND_MAX ? "The history is " + count(behind, "event", "events") + " behind; locks still work. Check the nodes' logs and the database." : "";
}

// Troubles of the database, the certificate and the access are worded by the node.
const isAlarm = ({ check, grade }) => check === "database" ? grade === "bad" : (check === "tls" || check === "access") && grade !== "ok";

// The page is shown without findings too, unless the caller has to sign in or has changed.
function withoutFindings(failure) {
  if (failure.status === 401 || failure.isOutdated) throw failure;
  return { findings: [], failure };
}

// Behind a load balancer, a node of 0.1.0 may answer: it has no findings.
function alarmsWithoutFindings({ snapshots, history }, failure) {
  const since = snapshots.failingSince || history.failingSince;
  return [
    ...since ? ["Storing in the database has failed since " + time(since) + " UTC; locks still work. The node's log says why."] : [],
    ...failure.status === 404 ? [] : ["This node has not answered with its findings, so troubles of its certificate or access are not shown."],
  ];
}

const isUp = (member, cluster) => member.connected || member.name === cluster.node;
const upIn = (cluster) => cluster.members.filter((member) => isUp(member, cluster)).length;

// How many more nodes may fail.
const spareOf = (cluster) => upIn(cluster) - Math.floor(cluster.members.length / 2) - 1;

function withoutLeader(cluster) {
  const others = cluster.members.filter((member) => member.name !== cluster.node), seen = others.filter((member) => member.connected);
  if (2 * (seen.length + 1) > cluster.members.length) return ["No leader: the nodes are electing one. Until then, no lock can be acquired, extended or released."];
  const what = seen.length ? "This node sees only " + (seen.length + 1) + " of " + cluster.members.length + " nodes" : "This node can't see the others";
  return [what + ", so it can't grant, extend or release locks, and what it shows may be out of date. If they see each other, they can. Look at ", ...listed(others.filter((member) => !member.connected).map(pageOf)), "."];
}

// Each alarm: how bad it is, then its parts. `failure` is why there are no findings.
function alarms(cluster, findings, failure) {
  if (cluster.clusterId === "") return [["bad", "This node belongs to no cluster yet. " + (cluster.starting ? "It says: " + cluster.starting + "." : "Its log says what it is waiting for.")]];
  if (cluster.starting) return [["warn", "This node is starting: " + cluster.starting + ". Another node may already take requests."]];
  if (!cluster.leader) return [["bad", ...withoutLeader(cluster)]];
  if (cluster.draining) return [["warn", "This node takes no new requests: it is drained, or stopping."]];
  const told = [], away = cluster.members.filter((member) => !isUp(member, cluster));
  if (away.length) told.push(["This node can't reach ", ...listed(away.map(pageOf)), spareOf(cluster) > 0 ? "; locks still work." : "; locks work until another node fails."]);
  const alarm = historyAlarm(cluster.history);
  if (alarm) told.push(alarm);
  for (const { check, about, text, remedy } of findings.filter(isAlarm)) told.push((check === "database" ? "" : about + ": ") + text + " " + remedy);
  if (failure) told.push(...alarmsWithoutFindings(cluster, failure));
  return told.map((parts) => ["warn", ...[parts].flat()]);
}

function banners(told) {
  update(byId("banner"), told.map(([kind, ...parts]) => element("div", "banner " + kind, ...parts)));
}

function backupState(snapshots) {
  if (!snapshots.configured) return "no backups";
  return snapshots.storedAt ? element("span", "", "backup ", age(snapshots.storedAt), " old") : "no backup yet";
}

function historyState(history) {
  if (!history.configured) return "no history";
  if (history.failingSince || past.isFailing) return element("span", "bad", "history failing");
  const behind = behindOf(history);
  if (behind === null) return "history …";
  return behind > BEHIND_MAX ? element("span", "warn", "history " + behind.toLocaleString("en") + " events behind") : "history up to date";
}

// One line: well or not, and why.
function showHealth(cluster, told) {
  const all = cluster.members.length, up = upIn(cluster), spare = spareOf(cluster);
  const isWell = cluster.leader && !told.length;
  const state = !cluster.leader ? element("strong", "bad", "✖ No lock can be granted here") : isWell ? element("strong", "good", "● All is well") : element("strong", "warn", "▲ Needs attention");
  update(byId("health"), [
    state,
    cluster.leader ? cluster.leader.name + " leads" : "no leader",
    cluster.leader ? up + " of " + count(all, "node", "nodes") + " up" + (all > 1 ? ", " + (spare > 0 ? spare : "none") + " more may fail" : "") : "sees " + up + " of " + count(all, "node", "nodes"),
    backupState(cluster.snapshots),
    historyState(cluster.history),
    count(cluster.held, "lock", "locks") + " held, " + cluster.waiting.toLocaleString("en") + " waiting",
  ].map((part) => part instanceof Node ? part : element("span", "", part)));
  byId("where").textContent = cluster.name + " · node " + cluster.node;
}
