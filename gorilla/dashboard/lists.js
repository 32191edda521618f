// @ts-check
// Long lists: the locks below a prefix, page by page or sorted, and what a search finds.

const SHOWN_MAX = 200;
const RANKED_MAX = 100;
const PREFIXES_MAX_SHOWN = 24;
const SORTS = [
  ["", "By name"],
  ["held", "Longest held"],
  ["waiting", "Most waited for"],
];

/** @param {{prefix?: string, sort?: string, after?: string, below?: string}} query `after` and `below` are cursors: of locks, and of prefixes. */
const listAddress = (query) => withQuery("#/find", query);

/** @param {PrefixUseBody} use */
function prefixTab(use) {
  const { prefix } = use;
  const last = /[^/:]*[/:]$/.exec(prefix)?.[0] ?? prefix;
  return link(listAddress({ prefix }), named(last), " ", element("small", "", useText(use)));
}

/** Each step of the prefix leads to all that begins so.
 * @param {string} prefix */
function listTitle(prefix) {
  const steps = prefix.split(/(?<=[/:])/);
  const up = steps.map((step, at) =>
    at < steps.length - 1 ? link(listAddress({ prefix: steps.slice(0, at + 1).join("") }), named(step)) : named(step),
  );
  return element("h1", "", prefix ? [link(listAddress({}), "Locks"), " that begin with ", up] : "Locks");
}

/** @type {(prefix: string, sort: string, after: string, cluster: Promise<ClusterBody>) => Promise<() => Part>} */
async function askList(prefix, sort, after, cluster) {
  if (sort === "held" || sort === "waiting") {
    const found = await askOverview({ prefix, limit: RANKED_MAX });
    if (found instanceof Failure) return () => whyNot(found);
    const { length } = sort === "held" ? found.heldLongest : queueRows(found);
    const more = length >= RANKED_MAX && `These are the first ${RANKED_MAX}. Choose a prefix to see others.`;
    return () => [
      !length && ((sort === "waiting" && unlistedWaitsRemark(found)) || remark("None.")),
      length > 0 &&
        (sort === "held"
          ? lockTable("Held locks", found.heldLongest.slice(0, RANKED_MAX), found.queues)
          : queueTable(queueRows(found).slice(0, RANKED_MAX))),
      more && remark(more),
      partRemark(found),
    ];
  }
  const query = { prefix, cursor: after, limit: SHOWN_MAX, consistency: "stale" };
  /** @type {LockListBody | Failure} */
  const page = await orFailure(ask(withQuery("api/v1/locks", query)));
  if (page instanceof Failure) return () => whyNot(page);
  const found = (await cluster).waiting > 0 && (await askOverview({ prefix, limit: RANKED_MAX }));
  const overview = found instanceof Failure || !found ? null : found;
  const otherQueues = () => (overview ? queueRows(overview).filter((row) => !row.resource || row.isUnheld) : []);
  return () => [
    otherQueues().length > 0 && element("section", "", queueTable(otherQueues())),
    page.locks.length
      ? lockTable("Held locks", page.locks, overview?.queues)
      : remark(after ? "No further lock is held." : "None is held."),
    page.cursor && fold(listAddress({ prefix, sort, after: page.cursor }), "Next page"),
    after && fold(listAddress({ prefix, sort }), "First page"),
  ];
}

/** @type {(query: URLSearchParams, asked: Promise<ClusterBody>) => Promise<Painter>} */
async function listView(query, asked) {
  const [prefix, sort, after, below] = ["prefix", "sort", "after", "below"].map((name) => query.get(name) ?? "");
  // The address of the list of jobs in 0.3.0.
  if (sort === "jobs") location.replace(jobsAddress({ prefix }));
  const rows = await askList(prefix, sort, after, asked);
  return (cluster) => {
    const sorts = SORTS.map(([name, label]) =>
      Object.assign(link(listAddress({ prefix, sort: name }), label), { ariaCurrent: name === sort ? "true" : null }),
    );
    /** @type {Recalled<PrefixListBody>} */
    const { answer, failure } = recalled(
      withQuery("api/v1/prefixes", { prefix, cursor: below, limit: PREFIXES_MAX_SHOWN }),
      { everyMs: KEPT_MS_MAX },
    );
    const more = answer?.cursor && link(listAddress({ prefix, sort, below: answer.cursor }), "more");
    const free = freeLocks(prefix, cluster);
    // Prefixes without held locks follow the last page of the others.
    const uses = prefixUses(answer?.prefixes ?? [], free).slice(0, more ? answer.prefixes.length : undefined);
    const prefixes = uses.length || more ? element("p", "tabs", uses.map(prefixTab), more) : null;
    return [
      listTitle(prefix),
      element("div", "", prefix && !after && free && freePart(free)),
      element("p", "tabs", sorts),
      element("div", "", answer || failure ? prefixes : loading()),
      rows(),
    ];
  };
}

/** @param {string} text */
const folded = (text) => text.normalize().toUpperCase().toLowerCase();

/** @type {(hold: HeldLockBody, text: string) => boolean} */
const hasText = ({ resource, owner, reason = "" }, text) =>
  [resource, owner, reason].some((each) => folded(each).includes(folded(text)));

/** @type {(text: string) => Promise<SearchBody>} */
async function searchedHere(text) {
  const { locks, cursor } = await firstLocks();
  return { locks: locks.filter((hold) => hasText(hold, text)), isComplete: cursor === null };
}

/** Whoever looks for a job that is stuck finds what it waits for.
 * @type {(found: SearchBody, text: string) => Part} */
function foundParts({ locks, jobs, isComplete }, text) {
  const jobNames = new Set(jobs?.map((job) => job.resource));
  const own = locks.filter((hold) => hasText(hold, text) && !jobNames.has(hold.resource));
  const others = locks.filter((hold) => !hasText(hold, text));
  return [
    jobs && jobs.length > 0 && element("section", "", jobTable(jobs)),
    own.length > 0 && element("section", "", lockTable("Found", own)),
    others.length > 0 &&
      section(["Locks that “", named(text), "” is waiting for"], "", lockTable("Waited for", others)),
    !locks.length &&
      !jobNames.size &&
      isComplete &&
      element(
        "p",
        "",
        "No held lock has this text in its name, owner or reason. Waiters for locks that nobody holds are not searched: see ",
        link(listAddress({ sort: "waiting" }), "the queues"),
        ".",
      ),
    !jobs && remark("This node can't search for jobs now."),
    !isComplete && remark("There may be more results: narrow your search."),
    !locks.some((hold) => hold.resource === text) &&
      !jobNames.has(text) &&
      remark("If it is the name of a lock: ", lockLink(text), " shows its previous holders."),
  ];
}

/** @type {(at: Place, asked: Promise<ClusterBody>) => Promise<Painter>} */
async function findView({ query }, asked) {
  const text = query.get("q");
  if (!text) return listView(query, asked);
  const found = await orFailure(
    askOr(withQuery("api/v1/search", { q: text, limit: SHOWN_MAX }), () => searchedHere(text)),
  );
  return () => [
    element("h1", "", "Jobs and held locks with “", named(text), "”"),
    found instanceof Failure ? whyNot(found) : foundParts(found, text),
  ];
}
