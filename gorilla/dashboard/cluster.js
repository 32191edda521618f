// @ts-check
// The nodes, and what this one knows about the cluster.

const LAG_MAX = 1000;
const GRADES = new Map([
  ["bad", "bad"],
  ["warning", "warn"],
  ["note", "dim"],
]);

/** @type {(member: MemberBody, cluster: ClusterBody) => Row} */
function memberRow(member, cluster) {
  const { name, role, connected, draining, lagging, http, version, lag } = member;
  const isThis = name === cluster.node;
  const state = isThis
    ? "this node"
    : isUp(member, cluster)
      ? "connected"
      : element("span", "bad", connected ? "not responding" : "not connected");
  const behind = lag !== null && element("span", lag > LAG_MAX ? "warn" : "", count(lag, "entry", "entries"));
  return {
    key: name,
    cells: [
      isThis ? bold(name) : pageOf(member),
      role,
      [state, draining && element("span", "warn", ", drained"), lagging && element("span", "warn", ", lagging")],
      http,
      version,
      behind,
    ],
  };
}

/** @param {ClusterBody} cluster */
function nodesPart(cluster) {
  const { members, leader } = cluster;
  const knowsLag = cluster.role === "leader";
  const spare = spareOf(cluster);
  return section(
    "Nodes",
    `${nodesUp(cluster)} up${members.length > 1 && spare >= 0 ? `, ${spare || "none"} more may fail` : ""}`,
    table(
      "Nodes",
      ["Node", "Role", "Connection", "Address", "Version", ...(knowsLag ? ["Lag"] : [])],
      members.map((one) => memberRow(one, cluster)),
    ),
    !knowsLag && leader && remark("The leader, ", pageOf(leader), ", also knows how far behind each node is."),
  );
}

/** What is wrong, the worst first. Findings with one cause, and so one remedy, share a row.
 * @param {FindingBody[]} findings */
function diagnosis(findings) {
  /** @type {Map<string, FindingBody[]>} */
  const causes = new Map();
  for (const one of [...GRADES.keys()].flatMap((grade) => findings.filter((each) => each.grade === grade))) {
    const cause = `${one.grade} ${one.check} ${one.check === "database" ? one.remedy : one.about + one.text}`;
    causes.set(cause, [...(causes.get(cause) ?? []), one]);
  }
  const rows = [...causes.values()].map((all) => [
    [element("span", GRADES.get(all[0].grade), all[0].grade), ": ", all.map((one) => one.about).join(", ")],
    [bold(all.map((one) => [withClocks(one.text), " "])), all[0].remedy],
  ]);
  const well = findings.filter((one) => one.grade === "ok").map((one) => [one.about, withClocks(one.text)]);
  const heads = [
    ["About", "when"],
    ["Finding", "text"],
  ];
  const summary = element("summary", "", `${count(well.length, "check", "checks")} found nothing wrong`);
  return [
    rows.length ? table("Findings", heads, rows) : sentence("This node has found nothing wrong."),
    Object.assign(element("details", "", summary, table("Checks that found nothing wrong", heads, well)), {
      id: "well",
    }),
  ];
}

/** @param {Examined} examined */
const findingsPart = ({ findings, failure }) =>
  section(
    "Findings",
    "",
    failure ? whyNot(failure) : diagnosis(findings),
    remark(
      "This node can't see everything. This command also examines the other nodes, their clocks, and your machine's connection to them:",
    ),
    command(`gorilla doctor --endpoint ${quoted(nodeAddress())}`),
  );

/** @param {SnapshotListBody} answer */
function backups({ snapshots }) {
  const rows = snapshots.map((one) => [
    [age(one.createdAt), " ago"],
    figure(one.lockCount),
    `${figure(Math.ceil(one.sizeBytes / 1024))} KiB`,
    one.node,
  ]);
  return rows.length ? table("Backups", ["Stored", "Locks", "Size", "Node"], rows) : remark("None yet.");
}

/** @type {(snapshots: SnapshotHealthBody) => Part} */
function backupsOf({ configured, storedAt }) {
  if (!configured) return element("p", "warn", "None: this cluster has no database for snapshots.");
  if (may("operate", "")) return whenKnown(recalled("api/v1/snapshots?limit=5"), "The list of backups", backups);
  // A node that has just started does not know of those that there are.
  return sentence(
    storedAt ? ["The newest was stored ", age(storedAt), " ago."] : "This node knows of none.",
    " Operators can see the list.",
  );
}

/** @param {PolicyBody} policy */
function policyRow(policy) {
  /** @type {(words: string, seconds?: number) => string | false} */
  const length = (words, seconds) => seconds !== undefined && `${words} ${duration(seconds)}`;
  const rules = [
    length("timeout up to", policy.maxTimeout),
    length("held for up to", policy.maxLifetime),
    length("wait up to", policy.maxWait),
    length("gap between grants:", policy.minGap),
    length("pause after a lost holder:", policy.lockDelay),
    policy.maxHolders !== undefined && `up to ${count(policy.maxHolders, "holder", "holders")}`,
    policy.limit !== undefined && `counted locks have a limit of ${figure(policy.limit)}`,
    policy.failedRunsCount === false && "no gap after a failed run",
    policy.reuse === false && "no reuse of an owner's hold",
    policy.owners && `only for ${policy.owners.map(readable).join(", ")}`,
  ];
  return [policy.prefix ? named(policy.prefix) : "all", rules.filter(Boolean).join("; ")];
}

/** @param {PolicyListBody} answer */
const policies = (answer) =>
  answer.policies.length
    ? table(
        "Policies",
        [
          ["Locks", "name"],
          ["Rules", "text"],
        ],
        answer.policies.map(policyRow),
      )
    : remark("None.");

/** The ids of sessions are secrets, so owners stand for them.
 * @param {SessionListBody} answer */
function sessions(answer) {
  const rows = answer.sessions.map((one) => [
    named(one.owner),
    figure(one.lockCount),
    [age(one.updatedAt), " ago"],
    `in ${duration(one.remaining)}, unless it is renewed`,
  ]);
  return [
    rows.length ? table("Sessions", ["Owner", "Locks", "Last heartbeat", "Expires"], rows) : remark("None."),
    answer.count > rows.length && remark(`Only the oldest of ${figure(answer.count)} sessions are shown.`),
  ];
}

/** @type {(cluster: ClusterBody) => Part} */
function sessionsOf(cluster) {
  const open = `${count(cluster.sessions, "session is", "sessions are")} open.`;
  if (!isServing(cluster)) return sentence(`${open} Without a leader, this node can't list their owners.`);
  return may("operate", "")
    ? whenKnown(recalled("api/v1/sessions?limit=20"), "This", sessions)
    : sentence(`${open} Operators can see their owners.`);
}

/** With the time up to which it is known, this stays true when the database stops.
 * @type {(history: HistoryHealthBody) => Part} */
function historyState({ configured, failingSince }) {
  if (!configured) return "not recorded";
  if (failingSince) return element("span", "warn", "not written since ", clock(failingSince));
  const { answer, failure } = historyProbe();
  if (!answer) return failure ? element("span", "warn", "can't be read") : "…";
  return answer.completeUpTo ? ["complete up to ", clock(answer.completeUpTo.at, true)] : "empty";
}

/** @param {ClusterBody} cluster */
const stateOf = (cluster) =>
  facts([
    ["Leader", cluster.leader ? cluster.leader.name : element("span", "bad", "none")],
    ["Holds", figure(cluster.held)],
    ["Waiting", figure(cluster.waiting)],
    ["History", historyState(cluster.history)],
    ["Term", cluster.term],
    ["Commit index", cluster.commitIndex],
    ["Applied index", cluster.appliedIndex],
    ["Cluster version", cluster.clusterVersion],
    ["Cluster id", cluster.clusterId || "unknown to this node"],
  ]);

/** @type {(at: Place, asked: Promise<ClusterBody>) => Promise<Painter>} */
async function clusterView(_at, asked) {
  const rights = await rightsPart({ access: undefined, ...(await asked) });
  return (cluster) =>
    columns(
      [
        nodesPart(cluster),
        findingsPart(shown.examined),
        section("Backups", "", backupsOf(cluster.snapshots)),
        section("Policies", "", whenKnown(recalled("api/v1/policies?consistency=stale"), "This", policies)),
        section("Sessions", "", sessionsOf(cluster)),
        element(
          "section",
          "",
          nodesOf(rights).map((part) => part.cloneNode(true)),
        ),
      ],
      section(`State of ${cluster.node}`, "", stateOf(cluster)),
    );
}
