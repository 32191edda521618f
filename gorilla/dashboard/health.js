// @ts-check
// How well the cluster is: a dot in the header, and one banner for each cause.

/** A node remembers 65,536 events: from an eighth of them on, the history counts as behind. */
const BEHIND_MAX = 8192;
/** A member that is frozen stays connected. */
const HEARD_S_MAX = 2;
/** The grades that get a banner, by check. What the other checks find has a banner of its own. */
const FINDINGS_TOLD = new Map([
  ["tls", ["note", "warning", "bad"]],
  ["access", ["note", "warning", "bad"]],
  ["lag", ["bad"]],
  ["disk", ["bad"]],
  ["limits", ["bad"]],
  ["names", ["warning"]],
  ["background", ["bad"]],
]);

/** @typedef {["warn" | "bad", ...Parts]} Alarm */

/** @type {(member: MemberBody, cluster: ClusterBody) => boolean} */
const isUp = (member, cluster) =>
  member.name === cluster.node || (member.connected && (member.heard ?? 0) <= HEARD_S_MAX);

/** @param {ClusterBody} cluster */
const awayIn = (cluster) => cluster.members.filter((member) => !isUp(member, cluster));

/** How many more nodes may fail; below 0, there is no majority.
 * @param {ClusterBody} cluster */
const spareOf = (cluster) => Math.ceil(cluster.members.length / 2) - 1 - awayIn(cluster).length;

/** @param {ClusterBody} cluster */
const nodesUp = (cluster) =>
  `${cluster.members.length - awayIn(cluster).length} of ${count(cluster.members.length, "node", "nodes")}`;

/** By name: when this page last saw a member up, and when it saw it go. The node forgets that with the connection.
 * @type {Map<string, {upAt: number, goneAt?: number}>} */
const sightings = new Map();

/** @param {ClusterBody} cluster */
function noteMembers(cluster) {
  for (const member of cluster.members) {
    const seen = sightings.get(member.name);
    if (isUp(member, cluster)) sightings.set(member.name, { upAt: now() });
    else if (seen && now() - seen.upAt < MINUTE_MS) seen.goneAt ??= now();
  }
}

/** Since when all of some members are away, if the page saw the last one go.
 * @param {MemberBody[]} members */
function silentSince(members) {
  const sinceMs = Math.max(...members.map(({ name }) => sightings.get(name)?.goneAt ?? 0));
  return sinceMs > 0 && [" since ", clock(sinceMs)];
}

/** @param {Recalled<unknown>} known */
const isUnread = ({ failure }) => failure?.code === "archive_unavailable" || failure?.isTimeout;

/** The smallest query of the history: it tells whether the database answers.
 * @returns {Recalled<HistoryBody>} */
const historyProbe = () => recalled("api/v1/history?limit=1", { everyMs: KEPT_MS_MAX });

/** The node that writes the history notices nothing while there is nothing to write, and the others never do.
 * @param {HistoryHealthBody} history */
function isHistoryInDoubt(history) {
  const hasFailed = [...answers.values()].some(isUnread);
  return (
    history.configured && !history.failingSince && (history.behind === null || hasFailed || place().view === "cluster")
  );
}

/** @param {ClusterBody} cluster */
const stillWorks = (cluster) => (cluster.holdOff || spareOf(cluster) < 0 ? "" : " Locks still work.");

/** @type {(cluster: ClusterBody) => Alarm | null} */
function databaseAlarm(cluster) {
  const { snapshots, history, node } = cluster;
  // A reverted machine stores no snapshots although the database works; its finding has a banner.
  if (snapshots.laterSnapshot) return null;
  const probe = isHistoryInDoubt(history) ? historyProbe() : null;
  /** @type {[string | number | null | undefined, string][]} */
  const effects = [
    [snapshots.failingSince, "backups are not being stored"],
    [history.failingSince, "the history is not being written"],
    [probe && isUnread(probe) ? probe.failingSince : null, "the history can't be read"],
  ];
  const failing = effects.flatMap(([since, effect]) => (since ? [{ since: instant(since), effect }] : []));
  if (failing.length) {
    const since = clock(Math.min(...failing.map((one) => one.since)));
    const what = failing.map((one) => one.effect).join(", and ");
    return [
      "warn",
      bold("The database has been failing since ", since, ":"),
      ` ${what}.${stillWorks(cluster)} The log of ${node} has the error.`,
    ];
  }
  const behind = history.behind ?? probe?.answer?.completeUpTo?.behind ?? 0;
  if (behind <= BEHIND_MAX) return null;
  return [
    "warn",
    bold(`The history is ${count(behind, "event", "events")} behind.`),
    `${stillWorks(cluster)} Check the nodes' logs and the database.`,
  ];
}

/** @type {(cluster: ClusterBody) => Alarm} */
function leaderAlarm(cluster) {
  if (spareOf(cluster) >= 0) {
    return [
      "bad",
      bold("No leader:"),
      " the nodes are electing one. Until then, no lock can be acquired, extended or released.",
    ];
  }
  const away = awayIn(cluster);
  const isAlone = away.length === cluster.members.length - 1;
  return [
    "bad",
    bold(
      isAlone ? "This node can't see the others" : `This node sees only ${nodesUp(cluster)}`,
      silentSince(away),
      ".",
    ),
    " It can't grant, extend or release locks, and what it shows may be out of date.",
    [" The others still can, if they can reach each other. Try ", listed(away.map(pageOf)), "."],
  ];
}

/** @type {(cluster: ClusterBody) => Alarm | null} */
function memberAlarm(cluster) {
  const away = awayIn(cluster);
  const spare = spareOf(cluster);
  const effect = spare === 0 && !cluster.holdOff ? " Locks work until another node fails." : stillWorks(cluster);
  return away.length
    ? ["warn", bold("This node can't reach ", listed(away.map(pageOf)), silentSince(away), "."), effect]
    : null;
}

/** @type {(cluster: ClusterBody) => Alarm | null} */
function lagAlarm(cluster) {
  const lagging = cluster.members.filter((member) => member.lagging);
  return lagging.length
    ? ["warn", bold("Lagging far behind, and not ready: ", listed(lagging.map(pageOf)), "."), stillWorks(cluster)]
    : null;
}

/** @type {(holdOff: HoldOffBody) => Alarm} */
const holdOffAlarm = ({ endsAtMs, remaining }) => [
  "bad",
  bold("No lock will be granted until ", clock(endsAtMs), ` (in ${duration(remaining)}).`),
  " The cluster was restored, and lost locks may still be in use. Jobs that are due before then don't run.",
  [" An operator can end this hold-off early: ", element("code", "", "gorilla cluster end-hold-off")],
];

/** Whether the cluster has labels and outcomes.
 * @param {ClusterBody} cluster */
const hasResults = (cluster) => (cluster.clusterVersion ?? 1) >= 3;

/** Whether locks can be acquired, extended and released here.
 * @param {ClusterBody} cluster */
const isServing = (cluster) => Boolean(cluster.leader) && !cluster.starting;

/** Whether this node lags far behind the majority.
 * @param {ClusterBody} cluster */
const isLagging = (cluster) => cluster.members.some(({ name, lagging }) => name === cluster.node && lagging);

/** Whether this node would know if something had happened to a lock.
 * @param {ClusterBody} cluster */
const isUpToDate = (cluster) => isServing(cluster) && cluster.caughtUp && !isLagging(cluster);

/** @type {(cluster: ClusterBody, findings: FindingBody[], failure?: Failure) => Alarm[]} `failure`: why there are no findings. */
function alarms(cluster, findings, failure) {
  if (!cluster.clusterId) {
    const why = cluster.starting ? ` Status: ${cluster.starting}.` : " Its log says what it is waiting for.";
    return [["bad", bold("This node does not belong to a cluster yet."), why]];
  }
  if (cluster.starting)
    return [
      ["warn", bold("This node is starting:"), ` ${cluster.starting}. Another node may already accept requests.`],
    ];
  if (!cluster.leader) return [leaderAlarm(cluster)];
  if (!cluster.caughtUp) return [["warn", bold("This node is catching up:"), " what it shows may be out of date."]];
  if (isLagging(cluster))
    return [["warn", bold("This node lags far behind:"), " it refuses acquires, and what it shows is out of date."]];
  if (cluster.draining)
    return [["warn", bold("This node is not accepting new requests:"), " it is drained, or stopping."]];
  const told = [memberAlarm(cluster), lagAlarm(cluster), databaseAlarm(cluster)].filter((alarm) => alarm !== null);
  for (const { check, grade, about, text, remedy } of findings) {
    if (FINDINGS_TOLD.get(check)?.includes(grade)) told.push(["warn", `${about}: `, withClocks(text), ` ${remedy}`]);
  }
  // Behind a load balancer, a node of 0.1.0 may answer: it has no findings.
  if (failure && failure.status !== 404) {
    told.push([
      "warn",
      "This node did not return its findings, so certificate, access and disk problems are not shown.",
    ]);
  }
  return told;
}

/** @param {Alarm[]} told */
const banners = (told) =>
  update(
    byId("banner"),
    told.map(([grade, ...parts]) => element("div", `banner ${grade}`, parts)),
  );

/** @type {(grade: "well" | "warn" | "bad", text: string) => void} */
function showDot(grade, text) {
  byId("health").className = grade;
  update(byId("health"), element("span", "", text));
}

/** @type {(cluster: ClusterBody, told: Alarm[]) => void} */
function showHealth(cluster, told) {
  banners(cluster.holdOff ? [holdOffAlarm(cluster.holdOff), ...told] : told);
  if (!cluster.leader) showDot("bad", "No leader");
  else if (cluster.holdOff) showDot("bad", "Hold-off");
  else showDot(told.length ? "warn" : "well", nodesUp(cluster));
  byId("health").title = cluster.leader ? `${cluster.leader.name} is the leader` : "";
  byId("where").textContent = `From node ${cluster.node}`;
}

/** @param {string} name */
function showCluster(name) {
  if (byId("home").textContent !== name) byId("home").textContent = name;
}
