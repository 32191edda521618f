// @ts-check
// One timeline of what went wrong with locks and nodes, the latest first. What is alike is folded.

const AROUND_MS = 10 * MINUTE_MS;
/** Up to so many locks of one prefix that fared alike get a line each. */
const NAMED_MAX = 3;
const SESSION_RAN_OUT = "its session ran out";
const WAIT_ENDS = new Map([
  ["timeout", "the wait timed out"],
  ["hung_up", "the connection was closed"],
  ["node_lost", "the node failed"],
  ["unclaimed", "the node did not respond"],
  ["replaced", "the owner sent a new request"],
  ["session_ended", "the session ended"],
  ["refused", "a policy or a limit refused the grant"],
]);

/** @typedef {object} Happening
 * @property {number} ms
 * @property {string} kind Those of one kind may be folded.
 * @property {string} tone
 * @property {(who: Part, what: Part) => Parts} words The first part is the headline.
 * @property {string} [owner]
 * @property {string} [resource]
 * @property {number} [times]
 * @property {boolean} [isCut] Earlier ones were not asked for. */

/** @param {{exitCode?: number, signal?: string}} run */
const howItEnded = ({ exitCode, signal }) => (signal ? ` (${signal})` : exitCode ? ` (exit code ${exitCode})` : "");

/** @typedef {Pick<HoldEntryBody, "endedBy" | "forcedBy" | "endReason" | "outcome" | "onceFor" | "exitCode" | "signal">} End */

/** @type {(hold: End) => Pick<Happening, "kind" | "tone" | "words"> | null} */
function endOfHold(hold) {
  const { endedBy, forcedBy, endReason, onceFor } = hold;
  if (endedBy === "forced") {
    const by = forcedBy ? named(forcedBy) : "somebody";
    return {
      kind: `forced ${forcedBy} ${endReason}`,
      tone: "bad",
      words: (who, what) => [
        "Forced:",
        [" ", by, " took ", what, " from ", who],
        endReason && [": “", worded(endReason), "”"],
      ],
    };
  }
  if (endedBy === "expired") {
    return {
      kind: endedBy,
      tone: "bad",
      words: (who, what) => ["Lost:", " ", who, " did not extend ", what, " in time"],
    };
  }
  if (endedBy === "session" && endReason === SESSION_RAN_OUT) {
    return {
      kind: endedBy,
      tone: "bad",
      words: (who, what) => ["Lost:", " the session of ", who, " expired while holding ", what],
    };
  }
  if (hold.outcome !== "failed") return null;
  return {
    kind: `failed ${onceFor} ${howItEnded(hold)}`,
    tone: "warn",
    words: (who, what) => [
      "Failed:",
      " ",
      what,
      onceFor && [" for ", named(onceFor)],
      ", run by ",
      who,
      howItEnded(hold),
    ],
  };
}

/** @type {(entry: HoldEntryBody | WaitEntryBody) => Happening[]} */
function ofEntry(entry) {
  const common = { ms: instant(entry.endedAtMs ?? entry.endedAt ?? 0), owner: entry.owner, resource: entry.resource };
  if (entry.kind === "hold") {
    const end = endOfHold(entry);
    return end ? [{ ...common, ...end }] : [];
  }
  const why = WAIT_ENDS.get(entry.why) ?? entry.why;
  return [
    {
      ...common,
      kind: entry.why,
      tone: "",
      words: (who, what) => ["Not acquired:", " ", who, " waited for ", what, `; ${why}`],
    },
  ];
}

/** @typedef {NonNullable<OverviewBody["mishaps"]>[number]} Mishap */

/** @type {(event: Mishap) => End} */
function endOfEvent(event) {
  if (event.type === "forced") return { endedBy: "forced", forcedBy: event.by, endReason: event.reason };
  if (event.type === "released") return { ...event, endedBy: "released" };
  return event.session ? { endedBy: "session", endReason: SESSION_RAN_OUT } : { endedBy: "expired" };
}

/** @type {(events: Mishap[], limit: number) => Happening[]} The node gives up to `limit` of each type. */
function ofMishaps(events, limit) {
  return events.flatMap((event) => {
    const end = endOfHold(endOfEvent(event));
    const isCut = events.filter((one) => one.type === event.type)[limit - 1] === event;
    return end ? [{ ...end, ms: event.atMs, owner: event.owner, resource: event.resource, isCut }] : [];
  });
}

/** @param {IncidentsBody} page */
const ofIncidents = ({ incidents, cursor }) =>
  incidents.map((one, at) => ({ ...ofIncident(one), isCut: cursor !== null && at === incidents.length - 1 }));

/** @type {(incident: IncidentBody) => Happening} */
function ofIncident({ kind, member = "", leader = "", previousLeader, holder = "", owner, resource, ...incident }) {
  const leaderlessS = (incident.lastAtMs - incident.firstAtMs) / 1000;
  const before = [
    previousLeader && [" after ", named(previousLeader)],
    leaderlessS >= 1 && `; there was no leader for ${duration(leaderlessS)}`,
  ];
  /** @type {Record<IncidentBody["kind"], Happening["words"]>} */
  const words = {
    election: () => [[named(leader), " became the leader"], before],
    member_lost: () => [[named(member), " was lost:"], " it had stopped, or could not be reached"],
    member_back: () => [[named(member), " came back"]],
    deadlock: (who, what) => [
      "Deadlock refused:",
      " ",
      who,
      " would have waited for ",
      what,
      " forever, behind ",
      named(holder),
    ],
  };
  return {
    ms: incident.lastAtMs,
    kind: `${kind} ${member} ${kind === "election" ? incident.id : holder}`,
    tone: kind === "member_lost" ? "warn" : "",
    words: words[kind],
    times: incident.count,
    owner,
    resource,
  };
}

/** The happenings of a page of the history.
 * @param {HistoryBody} page */
function ofPage({ entries, cursor }) {
  const found = entries.flatMap(ofEntry).sort((one, other) => other.ms - one.ms);
  if (cursor && found.length) found[found.length - 1].isCut = true;
  return found;
}

/** @param {string} resource */
const beginningOf = (resource) => /^[^/:]*[/:]/.exec(resource)?.[0] ?? "";

/** Groups what has the same key and follows closely; `happenings` and each group have the latest first.
 * @type {(happenings: Happening[], keyFor: (one: Happening) => string | undefined) => Happening[][]} */
function grouped(happenings, keyFor) {
  const groups = [];
  const latest = new Map();
  for (const one of happenings) {
    const group = latest.get(keyFor(one));
    if (group && group.at(-1).ms - one.ms <= AROUND_MS) group.push(one);
    else groups.push(latest.set(keyFor(one), [one]).get(keyFor(one)));
  }
  return groups;
}

/** @type {(group: Happening[], field: "owner" | "resource") => number} */
const distinct = (group, field) => new Set(group.map((one) => one[field])).size;

/** @type {(group: Happening[], withSeconds: boolean) => HTMLElement} */
function timelineRow(group, withSeconds) {
  const [{ ms, tone, words, owner = "", resource = "" }] = group;
  const firstMs = group[group.length - 1].ms;
  const isCut = group.some((one) => one.isCut);
  const times = group.reduce((sum, one) => sum + (one.times ?? 1), 0);
  const [others, locks, prefix] = [distinct(group, "owner") - 1, distinct(group, "resource"), beginningOf(resource)];
  const who = [named(owner), others > 0 && ` and ${count(others, "other", "others")}`];
  const several = [isCut && "at least ", `${figure(locks)} locks`, prefix && [" in ", bold(named(prefix))]];
  const [headline, ...rest] = words(who, locks > 1 ? several : lockLink(resource));
  const often = [
    times > locks && `, ${isCut ? "at least " : ""}${figure(times)} times`,
    ms - firstMs >= MINUTE_MS && [times > locks ? " since " : ", since ", clock(firstMs, withSeconds)],
  ];
  const earlier = isCut && [" ", link(pastAddress(firstMs - AROUND_MS, place().query.get("prefix")), "Earlier events")];
  const sentence = element("span", "", element("span", tone, bold(headline)), rest, often, ".", earlier);
  return element("li", "", clock(ms, withSeconds), sentence);
}

/** @type {(happenings: Happening[], rowsMax: number, withSeconds: boolean) => Part} */
function timeline(happenings, rowsMax, withSeconds) {
  const ordered = [...happenings].sort((one, other) => other.ms - one.ms);
  const groups = grouped(ordered, (one) => `${one.kind} ${beginningOf(one.resource ?? "")}`)
    .flatMap((group) => (distinct(group, "resource") > NAMED_MAX ? [group] : grouped(group, (one) => one.resource)))
    .sort(([one], [other]) => other.ms - one.ms);
  return element(
    "ol",
    "timeline",
    groups.slice(0, rowsMax).map((group) => timelineRow(group, withSeconds)),
  );
}
