// What could let a second holder in, or cost a lock: late releases, copies of a process, and dead connections.
// NODES: the URLs of real nodes.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { lookup } from "node:dns";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Gorilla, GorillaError, LockLost, OutcomeUnknown } from "gorilla-lock";
import { firewallOf, proxyOf } from "./faulty.mjs";

const [node] = process.env.NODES.split(",");
const gorilla = new Gorilla(node);
const WORKER = { owner: "worker", reuse: true, timeout: 300 };
const LIMIT = { timeout: 100_000 }; // for a test that waits for a request which may never come
const { fetch: realFetch } = globalThis;
const fresh = (name) => `js/${name}/${randomUUID()}`;
const pathOf = (resource) => `/api/v1/locks/${encodeURIComponent(resource)}`;
const show = async (resource) => (await gorilla.ask("GET", pathOf(resource))).body;
const force = (resource) => gorilla.ask("DELETE", `${pathOf(resource)}?reason=test`);
const writesAt = (proxy) => proxy.requests.map(({ method }) => method).filter((method) => method !== "GET");

async function proxied(t) {
  const proxy = await proxyOf(node);
  t.after(proxy.close);
  return proxy;
}

/** A client that reads these variables. */
function clientWith(url, variables) {
  Object.assign(process.env, variables);
  const client = new Gorilla(url);
  for (const name of Object.keys(variables)) delete process.env[name];
  return client;
}

/** Pass the clients' requests to `handle(options, send, url)`, until the test ends or the result is called. */
function intercept(t, handle) {
  const { fetch } = globalThis;
  globalThis.fetch = (url, options) => handle(options, () => fetch(url, options), url);
  t.after(() => (globalThis.fetch = realFetch));
  return () => (globalThis.fetch = fetch);
}

/** Release a lock, but keep the request from the node. Returns the request, which can still be delivered. */
async function releaseLate(t, lock) {
  const late = {};
  const restore = intercept(t, ({ method }, send, url) => {
    if (method !== "DELETE") return send();
    // Without its key, because the clients of one process share the slots that would supersede it.
    late.deliver = () => realFetch(url, { method });
    return new Response("", { status: 400 }); // after which the client gives up at once
  });
  assert.equal(await lock.release(), false);
  restore();
  return late;
}

/** Leave a hold of WORKER whose release is on its way, as an earlier process would. */
async function leaveHold(t, resource, options) {
  const lock = await new Gorilla(node).acquire(resource, { ...WORKER, ...options });
  return { fencingToken: lock.fencingToken, late: await releaseLate(t, lock) };
}

async function setPolicy(t, rules) {
  const prefix = `${fresh("policy")}/`;
  const path = `/api/v1/policies?prefix=${encodeURIComponent(prefix)}`;
  await gorilla.ask("PUT", path, { body: () => rules });
  t.after(() => gorilla.ask("DELETE", path));
  return prefix;
}

/** Let the node's responses pass through `change`. */
function changeResponses(t, change) {
  intercept(t, async (_options, send, url) => {
    const response = await send();
    return response.status === 200 ? Response.json(change(await response.json(), url), response) : response;
  });
}

test("a late release never ends the next client's hold of any kind", async (t) => {
  const body = () => ({ owner: WORKER.owner, ttl: 200 });
  const session = (await gorilla.ask("POST", "/api/v1/sessions", { body })).body.id;
  const kinds = [{}, { mode: "shared" }, { limit: 2 }, { session }, { onceFor: "today" }];
  const capped = await setPolicy(t, { maxTimeout: 100, maxLifetime: 200 });
  const [a, b, c, d] = Array.from("abcd", fresh);
  const cases = [
    ...kinds.map((options) => [
      fresh("late"),
      (client, name) => client.acquire(name, { ...WORKER, ...options }),
      options,
    ]),
    [`${capped}lock`, (client, name) => client.acquire(name, WORKER)],
    [fresh("shorter"), (client, name) => client.acquire(name, { ...WORKER, timeout: 100 })],
    [[a, b], (client) => client.acquire([b, a], { ...WORKER, timeout: 100 })],
    [c, (client) => client.acquireAny([d, c], WORKER)],
  ];
  for (const [resource, acquire, options] of cases) {
    const { late } = await leaveHold(t, resource, options);

    const lock = await acquire(new Gorilla(node), resource);

    assert.equal((await late.deliver()).status, 404, JSON.stringify([resource, options]));
    assert.equal(lock.fencingToken, (await show(lock.resource)).holders[0].fencingToken);
    assert.equal(lock.label, options?.onceFor);
    assert.equal(await lock.release(), true);
  }
});

test("where a lock can't leave its group, the group's secret is replaced, even after a lost response", async (t) => {
  const errors = [{ field: "leaveGroup", message: "is not a known field" }];
  const refusals = [
    { status: 409, code: "upgrade_unfinished", detail: "This needs cluster version 7." },
    { status: 400, code: "invalid_request", detail: "leaveGroup: is not a known field", errors }, // up to 0.6
  ];
  for (const refusal of refusals) {
    for (const earlier of [[], [{ status: 504, code: "outcome_unknown", detail: "No outcome." }]]) {
      const [proxy, resources] = [await proxied(t), [fresh("member"), fresh("member")]];
      const { late } = await leaveHold(t, resources);
      proxy.answers = ({ body }) => {
        const problem = body.includes("leaveGroup") && (earlier.pop() ?? refusal);
        return problem && { status: problem.status, type: "application/problem+json", body: problem };
      };

      const lock = await new Gorilla(proxy.url).acquire(resources[1], WORKER);

      assert.equal((await late.deliver()).status, 404);
      assert.equal(await lock.release(), true);
    }
  }
});

test("a grant is taken for repeated unless the node or its generated owner shows that it is new", async (t) => {
  const [proxy, resource] = [await proxied(t), fresh("new")];
  const client = new Gorilla(proxy.url);
  await client.withLock(resource, WORKER, () => 0);
  assert.deepEqual(writesAt(proxy), ["POST", "DELETE"]);

  changeResponses(t, (body) => ({ ...body, repeated: undefined })); // as nodes before 0.3
  await client.withLock(resource, () => 0);
  assert.deepEqual(writesAt(proxy).slice(2), ["POST", "DELETE"]);
  const { late } = await leaveHold(t, resource);
  await client.withLock(resource, WORKER, async () => assert.equal((await late.deliver()).status, 404));
});

test("a repeated grant that ends before its token is replaced is requested again", async (t) => {
  const [proxy, resource] = [await proxied(t), fresh("overtaken")];
  const { late, fencingToken } = await leaveHold(t, resource);
  proxy.loses = () => late.deliver().then(() => false);

  const lock = await new Gorilla(proxy.url).acquire(resource, WORKER);

  assert.deepEqual(writesAt(proxy), ["POST", "PUT", "POST"]);
  assert(lock.fencingToken > fencingToken);
  assert.equal(await lock.release(), true);
});

test("a repeated group that loses a lock before its token is replaced is requested again", async (t) => {
  const [proxy, resources] = [await proxied(t), [fresh("partial"), fresh("partial")]];
  const { fencingToken } = await leaveHold(t, resources);
  proxy.loses = () => proxy.requests.length === 1 && force(resources[1]).then(() => false);

  const lock = await new Gorilla(proxy.url).acquire(resources, WORKER);

  assert(lock.fencingToken > fencingToken);
  assert.equal(await lock.release(), true);
});

test("a call ends with its deadline if no repeated grant can be extended", LIMIT, async (t) => {
  const resource = fresh("unextended");
  await leaveHold(t, resource);
  changeResponses(t, (body) => ({ ...body, token: "x".repeat(24) }));
  await assert.rejects(clientWith(node, { GORILLA_DEADLINE: "500ms" }).acquire(resource, WORKER), GorillaError);
});

test("no work starts while nobody knows whether the token was replaced, and a retry gets the hold", async (t) => {
  const [proxy, resource] = [await proxied(t), fresh("unknown")];
  const { late, fencingToken } = await leaveHold(t, resource);
  const client = clientWith(proxy.url, { GORILLA_DEADLINE: "1s" });
  proxy.loses = ({ method }) => method === "PUT";
  while (!writesAt(proxy).includes("PUT")) {
    await assert.rejects(client.withLock(resource, WORKER, assert.fail), OutcomeUnknown);
  }
  proxy.loses = () => false;

  const lock = await client.acquire(resource, { ...WORKER, wait: 60 });

  assert.equal(lock.fencingToken, fencingToken);
  assert.equal((await late.deliver()).status, 404);
  assert.equal(await lock.release(), true);
});

test("a hold that the client has ended never comes back, however many holds have followed", async (t) => {
  const [client, resource] = [new Gorilla(node), fresh("ended")];
  const first = await client.acquire(resource, WORKER);
  const late = await releaseLate(t, first);
  for (let group = 0; group < 17; group++) {
    const names = Array.from({ length: 64 }, () => fresh("between"));
    await client.withLock(names, WORKER, () => 0);
  }

  const second = await client.acquire(resource, WORKER);

  assert(second.fencingToken > first.fencingToken);
  assert.equal((await late.deliver()).status, 404);
  assert.equal(await second.release(), true);
});

test("overlapping calls of one client share a hold, which the first release ends for all", async () => {
  const resource = fresh("shared");
  const [first, second] = [await gorilla.acquire(resource, WORKER), await gorilla.acquire(resource, WORKER)];
  assert.equal(second.fencingToken, first.fencingToken);
  await first.saveCheckpoint(1);
  await second.saveCheckpoint(2);
  assert.equal(await first.release(), true);
  assert.equal((await show(resource)).held, false);
  await assert.rejects(second.finish(), LockLost);
});

test("another client takes a hold over, with its fencing token and checkpoint", async () => {
  const resource = fresh("handover");
  const first = await gorilla.acquire(resource, WORKER);
  await first.saveCheckpoint("page 7");
  const second = await new Gorilla(node).acquire(resource, WORKER);
  assert.deepEqual([second.fencingToken, second.checkpoint], [first.fencingToken, "page 7"]);
  await assert.rejects(first.finish(), LockLost);
  assert.equal(await second.release(), true);
});

test("a hold that was taken over keeps its longer lease, and is watched at its own timeout's pace", LIMIT, async () => {
  const resource = fresh("task");
  await gorilla.ask("POST", pathOf(resource), { body: () => ({ owner: WORKER.owner, timeout: 3_600 }) });
  const takeOver = () => new Gorilla(node).acquire(resource, { ...WORKER, timeout: 1 });
  const [first, second] = [await takeOver(), await takeOver()];

  await assert.rejects(first.lost, LockLost);
  await sleep(1_000);
  assert(second.remaining() > 3_000);
  await force(resource);
  await assert.rejects(second.lost, LockLost);
});

test("a call with a short timeout does not end the longer hold that it shares in its client", async () => {
  const resource = fresh("nested");
  const outer = await gorilla.acquire(resource, WORKER);
  const inner = await gorilla.acquire(resource, { ...WORKER, timeout: 1 });
  await sleep(700);

  assert.deepEqual([await outer.release(), await inner.release()], [true, false]);
});

test("a client that works under an outdated token replaces the present one too", async (t) => {
  const resource = fresh("outdated");
  const first = await gorilla.acquire(resource, WORKER);
  const { late } = await leaveHold(t, resource);
  const second = await gorilla.acquire(resource, WORKER);
  assert.equal((await late.deliver()).status, 404);
  assert.deepEqual([await first.release(), await second.release()], [false, true]);
});

test("copies of a process are rivals, although their random generators have the same state", async (t) => {
  t.mock.method(crypto, "getRandomValues", (bytes) => bytes.fill(7));
  const copyOf = async (name) => new (await import(`${import.meta.resolve("gorilla-lock")}?${name}`)).Gorilla(node);
  for (const [at, options] of [{}, { owner: "worker", reuse: false }].entries()) {
    const [original, copy, resource] = [await copyOf(`original${at}`), await copyOf(`copy${at}`), fresh("copied")];
    await original.withLock(resource, options, () =>
      assert.rejects(copy.withLock(resource, options, assert.fail), { code: "lock_held" }),
    );
  }
});

const isLeaving = ({ method, body }) => method === "POST" && !body.includes("keepPlace");

/** Abort a wait at its second poll, which the node never sees. Returns the client. */
async function abortBetweenPolls(t, proxy, acquire) {
  const stop = new AbortController();
  let owner;
  // On a busy machine, the place may expire before the client looks for it.
  changeResponses(t, (body, url) =>
    url.startsWith(proxy.url) && body.waiters ? { ...body, waiters: [{ owner }] } : body,
  );
  const restore = intercept(t, ({ body }, send) => {
    if (!body?.includes("keepPlace")) return send();
    if (!owner) {
      ({ owner } = JSON.parse(body));
      return send();
    }
    stop.abort();
    const headers = { "content-type": "application/problem+json" };
    return Response.json({ status: 503, code: "overloaded", detail: "Busy." }, { status: 503, headers });
  });
  const client = new Gorilla(proxy.url, { slice: 0.05 });
  await assert.rejects(acquire(client, { wait: 90, signal: stop.signal }), { name: "AbortError" });
  restore();
  return client;
}

const responseTo = (proxy, isAwaited) =>
  new Promise((resolve) => (proxy.loses = (request) => isAwaited(request) && resolve()));

test("a wait that is aborted between two polls leaves the queue", LIMIT, async (t) => {
  const kinds = [
    (name) => (client, options) => client.acquire(name, options),
    (name) => (client, options) => client.acquire(name, { ...WORKER, ...options }),
    (name) => (client, options) => client.acquire([fresh("other"), name], options),
    (name) => (client, options) => client.acquireAny([name], { ...WORKER, ...options }),
  ];
  for (const kind of kinds) {
    const [proxy, resource] = [await proxied(t), fresh("between")];
    await gorilla.withLock(resource, async () => {
      await Promise.all([responseTo(proxy, isLeaving), abortBetweenPolls(t, proxy, kind(resource))]);
      assert.deepEqual((await show(resource)).waiters, []);
    });
  }
});

test("a wait whose turn comes as it leaves the queue releases the lock", LIMIT, async (t) => {
  const [proxy, resource] = [await proxied(t), fresh("turn")];
  const held = await gorilla.acquire(resource);
  proxy.delays = (request) => isLeaving(request) && held.release();
  const released = responseTo(proxy, ({ method }) => method === "DELETE");
  await abortBetweenPolls(t, proxy, (client, options) => client.acquire(resource, { ...WORKER, ...options }));
  await released;
  assert.equal((await show(resource)).held, false);
});

test("leaving the queue spares the hold that another job of the owner has got meanwhile", LIMIT, async (t) => {
  const [proxy, resource] = [await proxied(t), fresh("spared")];
  const held = await gorilla.acquire(resource);
  let twin;
  proxy.delays = async (request) => {
    if (isLeaving(request) && (await held.release())) twin = await gorilla.acquire(resource, WORKER);
  };
  const left = responseTo(proxy, isLeaving);
  const client = await abortBetweenPolls(t, proxy, (one, options) => one.acquire(resource, { ...WORKER, ...options }));
  await left;
  await client.withLock(fresh("later"), () => 0); // time for a release to go out
  assert.equal(await twin.release(), true);
});

test("leaving the queue does not end the client's next wait with that owner", LIMIT, async (t) => {
  const [proxy, resource] = [await proxied(t), fresh("rejoined")];
  const held = await gorilla.acquire(resource);
  const hasRejoined = async () => (await show(resource)).waiters[0]?.reason === "again";
  proxy.delays = async (request) => {
    while (isLeaving(request) && !(await hasRejoined())) await sleep(20);
  };
  const left = responseTo(proxy, isLeaving);
  const client = await abortBetweenPolls(t, proxy, (one, options) => one.acquire(resource, { ...WORKER, ...options }));
  // Only the client's polls stay short; at the node, one must be in flight when it is replaced.
  intercept(t, (options, send, url) => {
    const isPoll = options.body?.includes("again");
    return isPoll ? realFetch(url, { ...options, body: options.body.replace(/"wait":[\d.]+/, '"wait":2') }) : send();
  });

  const waiting = client.acquire(resource, { ...WORKER, wait: 90, reason: "again" });
  await Promise.race([left, waiting]);
  await held.release();

  assert.equal(await (await waiting).release(), true);
});

test("after a timeout, no request uses another connection of the same pool", async (t) => {
  const firewall = await firewallOf(node);
  t.after(firewall.close);
  const read = () => new Gorilla(firewall.url).ask("GET", pathOf("a"), { attempt: 300, deadline: 60_000 });
  const readMany = () => Promise.all(Array.from({ length: 8 }, read));
  // A slow response also renews the pool, and an idle connection is closed after some seconds.
  while (!firewall.tried.size) {
    await readMany();
    await sleep(1); // a connection is idle only after its response was read
    firewall.forget();
    await read();
  }

  await readMany();

  assert.equal(firewall.tried.size, 1);
});

test("a release whose first attempt gets no response has time for a second", async (t) => {
  const lock = await gorilla.acquire(fresh("silent"), { timeout: 300 });
  const timeouts = t.mock.method(globalThis, "setTimeout");
  let firstAttemptMs;
  intercept(t, (_options, send) => {
    firstAttemptMs ??= timeouts.mock.calls.at(-1).arguments[1];
    return send();
  });

  await lock.release();

  assert(firstAttemptMs <= 4_000, `${firstAttemptMs} ms of the release's 5,000`);
});

const dispatcherKey = () =>
  [2, 1].map((version) => Symbol.for(`undici.globalDispatcher.${version}`)).find((key) => globalThis[key]);

test("new connections have the settings of the program's dispatcher, and a wrapped one is never bypassed", async (t) => {
  await show("load");
  const key = dispatcherKey();
  const original = globalThis[key];
  t.after(() => (globalThis[key] = original));
  const firewall = await firewallOf(node);
  t.after(firewall.close);
  const client = new Gorilla(firewall.url.replace("127.0.0.1", "localhost"));
  const read = () => client.ask("GET", pathOf("a"), { attempt: 300, deadline: 60_000 });
  const readAfterTimeout = async () => {
    await read();
    await sleep(1);
    firewall.forget();
    await read();
  };
  const connect = { family: 4, lookup: t.mock.fn(lookup) };
  globalThis[key] = new original.constructor({ connect });
  await readAfterTimeout();
  connect.lookup.mock.resetCalls();
  await Promise.all(Array.from({ length: 8 }, read));
  assert(connect.lookup.mock.callCount() > 0);

  globalThis[key] = new original.constructor();
  t.mock.method(globalThis[key], "dispatch");
  await readAfterTimeout();
  globalThis[key].dispatch.mock.resetCalls();
  await read();
  assert(globalThis[key].dispatch.mock.callCount() > 0);
});

test("a wrapper of fetch keeps its own dispatcher, before and after a timeout", async (t) => {
  await show("load");
  const own = new globalThis[dispatcherKey()].constructor();
  const dispatch = t.mock.method(own, "dispatch");
  const firewall = await firewallOf(node);
  t.after(firewall.close);
  let attempts = 0;
  intercept(t, (options, _send, url) => {
    attempts++;
    return realFetch(url, { dispatcher: own, ...options });
  });
  const read = () => new Gorilla(firewall.url).ask("GET", pathOf("a"), { attempt: 300, deadline: 60_000 });
  while (!firewall.tried.size) {
    await read();
    await sleep(1);
    firewall.forget();
    await read();
  }

  await read();

  assert.equal(dispatch.mock.callCount(), attempts);
});
