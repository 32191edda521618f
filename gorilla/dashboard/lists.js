// @ts-check
// Long lists: the locks below a prefix, page by page or sorted, and what a search finds.

const SHOWN_MAX = 200;
const RANKED_MAX = 100;
const PREFIXES_MAX_SHOWN = 24;
const SORTS = [
  ["", "By name"],
  ["held", "Longest held"],
  ["waiting", "Most waited for"],
  ["jobs", "Scheduled jobs"],
];

/** @param {{prefix?: string, sort?: string, after?: string, below?: string}} query `after` and `below` are cursors: of locks, and of prefixes. */
const listAddress = (query) => withQuery("#/find", query);

/** @param {PrefixCountBody} counted */
function prefixTab({ prefix, locks }) {
  const last = /[^/:]*[/:]$/.exec(prefix)?.[0] ?? prefix;
  return link(listAddress({ prefix }), named(last), " ", element("small", "", figure(locks)));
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

/** @type {(prefix: string, sort: string, after: string) => Promise<() => Part>} */
async function askList(prefix, sort, after) {
  if (sort === "held" || sort === "waiting") {
    const found = await askOverview({ prefix, limit: RANKED_MAX });
    if (found instanceof Failure) return () => whyNot(found);
    const holds = sort === "held" ? found.heldLongest : found.mostWaited;
    const more = holds.length >= RANKED_MAX && `These are the first ${RANKED_MAX}. Choose a prefix to see others.`;
    return () => [
      holds.length ? lockTable("Held locks", holds.slice(0, RANKED_MAX)) : remark("None."),
      more && remark(more),
      partRemark(found),
    ];
  }
  const query = { prefix, cursor: after, limit: SHOWN_MAX, consistency: "stale" };
  /** @type {LockListBody | RunsListBody | Failure} */
  const page = await orFailure(ask(withQuery(sort === "jobs" ? "api/v1/runs" : "api/v1/locks", query)));
  if (page instanceof Failure) return () => whyNot(page);
  const rows = () =>
    sort === "jobs"
      ? jobTable(/** @type {RunsBody[]} */ (page.locks))
      : lockTable("Held locks", /** @type {HeldLockBody[]} */ (page.locks));
  return () => [
    page.locks.length ? rows() : remark("None."),
    page.cursor && fold(listAddress({ prefix, sort, after: page.cursor }), "Next page"),
    after && fold(listAddress({ prefix, sort }), "First page"),
  ];
}

/** @type {(query: URLSearchParams) => Promise<Painter>} */
async function listView(query) {
  const [prefix, sort, after, below] = ["prefix", "sort", "after", "below"].map((name) => query.get(name) ?? "");
  const rows = await askList(prefix, sort, after);
  return (cluster) => {
    const sorts = SORTS.filter(([name]) => name !== "jobs" || hasResults(cluster)).map(([name, label]) =>
      Object.assign(link(listAddress({ prefix, sort: name }), label), { ariaCurrent: name === sort ? "true" : null }),
    );
    /** @type {Recalled<PrefixListBody>} */
    const { answer, failure } = recalled(
      withQuery("api/v1/prefixes", { prefix, cursor: below, limit: PREFIXES_MAX_SHOWN }),
      { everyMs: KEPT_MS_MAX },
    );
    const more = answer?.cursor && link(listAddress({ prefix, sort, below: answer.cursor }), "more");
    const prefixes =
      answer?.prefixes.length || more ? element("p", "tabs", answer.prefixes.map(prefixTab), more) : null;
    return [
      listTitle(prefix),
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
function foundParts({ locks, isComplete }, text) {
  const own = locks.filter((hold) => hasText(hold, text));
  const others = locks.filter((hold) => !own.includes(hold));
  return [
    own.length > 0 && element("section", "", lockTable("Found", own)),
    others.length > 0 &&
      section(["Locks that “", named(text), "” is waiting for"], "", lockTable("Waited for", others)),
    !locks.length &&
      isComplete &&
      element("p", "", "Nothing that is held or waited for has this in its name, owner or reason."),
    !isComplete && remark("There may be more: add to what you search for."),
    !locks.some((hold) => hold.resource === text) &&
      remark("If it is the name of a lock: ", lockLink(text), " shows who had it before."),
  ];
}

/** @type {(at: Place) => Promise<Painter>} */
async function findView({ query }) {
  const text = query.get("q");
  if (!text) return listView(query);
  const found = await orFailure(
    askOr(withQuery("api/v1/search", { q: text, limit: SHOWN_MAX }), () => searchedHere(text)),
  );
  return () => [
    element("h1", "", "Held locks with “", named(text), "”"),
    found instanceof Failure ? whyNot(found) : foundParts(found, text),
  ];
}
