// The nodes, and what this one knows about the cluster.
function linkState(member, cluster) {
  if (member.name === cluster.node) return "this node";
  if (!member.connected) return element("span", "bad", "not connected");
  return element("span", "good", "connected");
}

function lagOf(member) {
  if (member.lag === null) return member.role === "follower" ? "see the leader's page" : "";
  return element("span", member.lag > 1000 ? "warn" : "", count(member.lag, "entry", "entries"));
}

function memberRow(member, cluster) {
  const name = member.name === cluster.node ? element("strong", "", member.name) : pageOf(member);
  const role = element("span", member.role === "leader" ? "good" : "", member.role);
  const state = member.draining ? element("span", "", linkState(member, cluster), element("span", "warn", ", drained")) : linkState(member, cluster);
  return { key: member.name, cells: [name, role, state, lagOf(member), member.http, member.version || ""] };
}

function clusterFacts(cluster) {
  return element("div", "card", facts([
    ["Leader", cluster.leader ? cluster.leader.name : element("span", "bad", "none")],
    ["Term", cluster.term],
    ["Commit index", cluster.commitIndex],
    ["Applied index", cluster.appliedIndex],
    ["Cluster version", cluster.clusterVersion],
    ["Cluster id", cluster.clusterId || "not formed yet"],
  ]));
}

const GRADES = new Map([["bad", "bad"], ["warning", "warn"], ["note", "dim"], ["ok", "good"]]);

const findingRow = ({ grade, about, text, remedy }) => [element("span", GRADES.get(grade), grade), about, text, remedy];

// What is wrong, the worst first. The rest can be opened, and stays open.
function diagnosis({ findings }) {
  const wrong = [...GRADES.keys()].flatMap((grade) => findings.filter((one) => one.grade === grade && grade !== "ok"));
  const well = findings.filter((one) => one.grade === "ok");
  const rest = element("details", "", element("summary", "", count(well.length, "check", "checks") + " found nothing wrong"), table("Checks that found nothing wrong", ["About", "Finding"], well.map((one) => [one.about, one.text])));
  return [
    wrong.length ? table("Findings", ["Grade", "About", "Finding", "What to do"], wrong.map(findingRow)) : element("p", "good", "This node has found nothing wrong."),
    Object.assign(rest, { id: "well", open: Boolean(byId("well")?.open) }),
  ];
}

const findings = async (examined) => [
  element("h2", "", "Findings"),
  ...await orWhyNot(examined, diagnosis),
  element("p", "dim", "This node can't see everything. This command also examines the other nodes, their clocks, and the way from your machine to them:"),
  command(element("code", "", "gorilla doctor --endpoint " + quoted(nodeAddress()))),
];

// A part that may be refused, by right or for want of a database.
async function part(title, path, show) {
  return [element("h2", "", title), ...await orWhyNot(remembered(path), show)];
}

const backups = ({ snapshots }) => snapshots.length
  ? [table("Backups", ["Stored", "Locks", "Size", "Node"], snapshots.map((one) => [element("span", "", age(one.createdAt), " ago"), one.lockCount.toLocaleString("en"), Math.ceil(one.sizeBytes / 1024).toLocaleString("en") + " KiB", one.node]))]
  : [element("p", "dim", "None yet.")];

async function backupPart({ configured, storedAt }) {
  if (configured && may("operate", "")) return part("Backups", "api/v1/snapshots?limit=5", backups);
  const newest = storedAt ? ["The newest was stored ", age(storedAt), " ago. Operators see the others."] : ["None yet."];
  return [element("h2", "", "Backups"), configured ? element("p", "", ...newest) : element("p", "warn", "None: this cluster has no database for snapshots.")];
}

const LIMITS = [["maxTimeout", "timeout up to "], ["maxLifetime", "held for up to "], ["maxWait", "wait up to "], ["minGap", "gap between two grants: "]];

function policyRow(policy) {
  const told = LIMITS.filter(([name]) => policy[name] !== undefined).map(([name, words]) => words + duration(policy[name]));
  if (policy.maxHolders !== undefined) told.push("up to " + count(policy.maxHolders, "holder", "holders"));
  if (policy.failedRunsCount === false) told.push("no gap after a failed run");
  if (policy.reuse === false) told.push("no reuse of an owner's hold");
  if (policy.owners) told.push("only for " + policy.owners.map(readable).join(", "));
  return [policy.prefix ? named(policy.prefix) : "all", told.join("; ")];
}

const policies = (answer) => answer.policies.length
  ? [table("Policies", ["Locks", "Rules"], answer.policies.map(policyRow))]
  : [element("p", "dim", "None.")];

// The ids of sessions are secrets, so owners stand for them.
const sessions = (answer) => answer.count
  ? [
    table("Sessions", ["Owner", "Locks", "Last heartbeat", "Ends by itself"], answer.sessions.map((one) => [readable(one.owner), one.lockCount.toLocaleString("en"), element("span", "", age(one.updatedAt), " ago"), "in " + duration(one.remaining) + ", unless it is kept"])),
    ...answer.count > answer.sessions.length ? [element("p", "dim", "These began first. There are " + answer.count.toLocaleString("en") + ".")] : [],
  ]
  : [element("p", "dim", "None.")];

async function sessionPart({ sessions: open }) {
  if (may("operate", "")) return part("Sessions", "api/v1/sessions?limit=20", sessions);
  return [element("h2", "", "Sessions"), element("p", "", count(open, "session is", "sessions are") + " open. Operators see whose.")];
}

async function clusterView(_place, clusterAsked, examined) {
  const cluster = await clusterAsked;
  const parts = await Promise.all([
    findings(examined),
    backupPart(cluster.snapshots),
    part("Policies", "api/v1/policies?consistency=stale", policies),
    sessionPart(cluster),
    rightsPart(cluster),
  ]);
  return [
    element("h1", "", "Cluster"),
    table("Nodes", ["Node", "Role", "Link", "Lag", "Address", "Version"], cluster.members.map((member) => memberRow(member, cluster))),
    ...parts.flat(),
    element("h2", "", "State of " + cluster.node),
    clusterFacts(cluster),
  ];
}
