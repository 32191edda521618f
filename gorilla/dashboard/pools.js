// @ts-check
// Locks as a pool of devices: which are free, and who waits for any one of several.

const FREE_LISTED = 100;
const FREE_SHOWN = 24;
/** Counting more free names than this is work for the node, so the page then requests them rarely. */
const FREE_LIVE_MAX = 5000;

/** Undefined until the node has responded, and if it can't tell.
 * @type {(prefix: string, cluster: ClusterBody) => FreeLocksBody | undefined} */
function freeLocks(prefix, cluster) {
  if (!isUpToDate(cluster)) return undefined;
  const path = withQuery("api/v1/free-locks", { prefix, limit: FREE_LISTED });
  const last = /** @type {Recalled<FreeLocksBody> | undefined} */ (answers.get(path));
  const isLive = !last?.failure && (last?.answer?.free ?? 0) <= FREE_LIVE_MAX;
  /** @type {Recalled<FreeLocksBody>} */
  const { answer } = recalled(path, { everyMs: MINUTE_MS, version: isLive ? String(shown.seenAt) : last?.version });
  return answer;
}

/** @param {{held: number, free: number}} use */
const useText = ({ held, free }) => `${figure(held)} held${free ? `, ${figure(free)} free` : ""}`;

/** The prefixes with held locks, and then those with only free ones.
 * @type {(counted: PrefixCountBody[], free?: FreeLocksBody) => PrefixUseBody[]} */
function prefixUses(counted, free) {
  const known = new Map(free?.prefixes.map((use) => [use.prefix, use]));
  const held = counted.map(({ prefix, locks }) => known.get(prefix) ?? { prefix, held: locks, free: 0 });
  return [...held, ...[...known.values()].filter((use) => !use.held && !held.includes(use))];
}

/** @param {FreeLocksBody} found */
function freePart({ held, free, reserved, resources }) {
  const names = [...resources].sort(new Intl.Collator("en", { numeric: true }).compare).map(lockLink);
  const more = names.splice(FREE_SHOWN);
  const unlisted = free - resources.length;
  return element(
    "section",
    "pool",
    element(
      "p",
      "lead",
      bold(`${figure(held)} held, ${figure(free)} free`),
      reserved > 0 && `, ${figure(reserved)} reserved for a waiter or paused`,
    ),
    names.length > 0 && element("p", "names", element("span", "", "Free:"), names),
    more.length > 0 &&
      element(
        "details",
        "",
        element("summary", "dim", `${figure(more.length + unlisted)} more`),
        element("p", "names", more),
        unlisted > 0 && remark(`${figure(unlisted)} are not shown. Choose a longer prefix to see them.`),
      ),
    remark("Only names that were used recently are known."),
  );
}

/** A wait for any one of several locks has its own row, so it is not counted again at each of them.
 * @type {(holds: HeldLockBody[], queues?: QueueBody[]) => HeldLockBody[]} */
const withoutChoosers = (holds, queues = []) =>
  holds.map((hold) => {
    const choosers = queues.filter((queue) => queue.anyOf?.includes(hold.resource));
    return {
      ...hold,
      waiting: Math.max(
        0,
        choosers.reduce((rest, queue) => rest - queue.waiting, hold.waiting ?? 0),
      ),
    };
  });

/** @param {string[]} names */
function choiceName(names) {
  const prefix = /^.*[/:]/s.exec(names[0])?.[0];
  if (prefix && names.length > 1 && names.every((name) => name.startsWith(prefix))) {
    const made = link(listAddress({ prefix }), element("span", "prefix", `any of ${names.length} in `), named(prefix));
    return Object.assign(made, { className: "lock", title: names.map(readable).join(", ") });
  }
  const rest = names.length > NAMED_MAX ? [`${names.length - NAMED_MAX} more`] : names.length > 1 ? [] : ["another"];
  return listed([...names.slice(0, NAMED_MAX).map(lockLink), ...rest]);
}

/** @typedef {{key: string, resource?: string, isUnheld?: boolean, waiting: number, cells: Parts}} QueueRow */

/** One row for each lock with waiters of its own, and one for each set of locks of which waiters take any.
 * @type {(found: Overview) => QueueRow[]} */
function queueRows({ mostWaited, queues = [], unheldQueues = [] }) {
  const ofLocks = withoutChoosers(mostWaited, queues).map((hold) => {
    const { resource, waiting = 0 } = hold;
    const queue = queues.find((each) => each.resource === resource && !each.anyOf);
    const cells = [lockLink(resource), holderOf(hold), queue && age(queue.since), figure(waiting)];
    return { key: resource, resource, waiting, cells };
  });
  const ofChoices = queues.flatMap(({ anyOf, owner, reason, since, waiting }, at) => {
    const first = ["first waiter: ", named(owner), reason && [" · ", named(reason)]];
    return anyOf ? [{ key: `\n${at}`, waiting, cells: [choiceName(anyOf), first, age(since), figure(waiting)] }] : [];
  });
  const ofUnheld = unheldQueues.map(({ resource, why = "", since, waiting }) => {
    const cells = [lockLink(resource), element("span", "why", "nobody: ", named(why)), age(since), figure(waiting)];
    return { key: resource, resource, isUnheld: true, waiting, cells };
  });
  return [...ofLocks, ...ofUnheld, ...ofChoices]
    .filter((row) => row.waiting)
    .sort((one, other) => other.waiting - one.waiting);
}

/** @param {QueueRow[]} rows */
function queueTable(rows) {
  const headings = lockHeadings("Longest wait");
  if (!rows.some((row) => row.resource)) headings[1] = ["Queue", "who"];
  return table("Most waited for", headings, rows);
}
