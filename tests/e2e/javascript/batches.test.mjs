// Concurrent writes travel together, and each call keeps its own outcome.
// NODES: the URLs of real nodes.
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { Gorilla, OutcomeUnknown, Unavailable } from "gorilla-lock";
import { firewallOf, proxyOf } from "./faulty.mjs";

// No attempt times out, unless a test fires its timer.
Object.assign(process.env, { GORILLA_ATTEMPT: "500", GORILLA_DEADLINE: "600" });

const [node] = process.env.NODES.split(",");
const gorilla = new Gorilla(node);
const LONG = { timeout: 900 };
const fresh = () => `js/batched/${randomUUID()}`;
const pathOf = (resource) => `/api/v1/locks/${encodeURIComponent(resource)}`;
const holdersOf = async (resource) => (await gorilla.ask("GET", pathOf(resource))).body.holders;
const isBatch = ({ url }) => url === "/api/v1/batch";
const operationsOf = (request) => (isBatch(request) ? JSON.parse(request.body).operations : [request]);
const times = (count, action) => Promise.all(Array.from({ length: count }, (_, at) => action(at)));
const acquireMany = (client, count, options) => times(count, () => client.acquire(fresh(), { ...LONG, ...options }));
const problem = (status, code) => ({ status, type: "application/problem+json", body: { status, code, detail: "No." } });

/** The methods in each write that the proxy has seen, such as "POST POST" for a batch of two acquires. */
const writesAt = ({ requests }) =>
  requests
    .filter(({ method }) => method !== "GET")
    .map((request) => operationsOf(request).map(({ method }) => method))
    .map((methods) => methods.join(" "));

async function until(condition) {
  for (const end = performance.now() + 60_000; !(await condition()); await sleep(10)) {
    assert(performance.now() < end, `never true: ${condition}`);
  }
}

async function proxied(t, options) {
  const proxy = await proxyOf(node);
  t.after(proxy.close);
  return { proxy, client: new Gorilla(proxy.url, options) };
}

/** Keep the requests that `selects` from the node, until the result is called. */
function holdBack(proxy, selects) {
  let resume;
  const resumed = new Promise((resolve) => (resume = resolve));
  proxy.delays = (request) => selects(request) && resumed;
  return resume;
}

/** Put two acquires in flight. Returns a function that lets them end. */
async function makeBusy({ proxy, client }) {
  const resume = holdBack(proxy, ({ body }) => body.includes("busy"));
  const acquiring = acquireMany(client, 2, { reason: "busy" });
  await until(() => proxy.requests.some(({ body }) => body.includes("busy")));
  proxy.requests.length = 0;
  return () => resume() ?? acquiring;
}

/** Returns a function that fires the timers which were set since, for a time in a range of seconds. */
function watchTimers(t) {
  const { mock } = t.mock.method(globalThis, "setTimeout");
  return (least, most) => {
    const due = mock.calls.filter(({ arguments: [, ms] }) => ms > 1000 * least && ms <= 1000 * most);
    assert(due.length > 0);
    for (const call of due) call.arguments[0]();
  };
}

test("concurrent acquires and releases are one request each, and every call has its own key and result", async (t) => {
  const { proxy, client } = await proxied(t);
  const names = [fresh(), (await gorilla.acquire(fresh(), LONG)).resource, fresh()];

  const results = await Promise.allSettled(names.map((name) => client.withLock(name, LONG, (lock) => lock.resource)));

  assert.deepEqual(
    results.map(({ value, reason }) => value ?? reason.code),
    [names[0], "lock_held", names[2]],
  );
  assert.deepEqual(writesAt(proxy), ["POST POST POST", "DELETE DELETE"]);
  assert.equal(new Set(proxy.requests.flatMap(operationsOf).map((one) => one.idempotencyKey)).size, 5);
  assert.deepEqual(await holdersOf(names[0]), []);
});

test("a lone call is a plain request, and waits for no other event", async (t) => {
  const { proxy, client } = await proxied(t);
  assert(MessageChannel); // Node.js defines it at its first use
  const channels = t.mock.method(globalThis, "MessageChannel");

  await client.withLock(fresh(), LONG, () => undefined);

  assert.deepEqual(proxy.requests.map(isBatch), [false, false]);
  assert.equal(channels.mock.callCount(), 0);
});

test("a busy client gathers the calls of separate events, also while timers are mocked", async (t) => {
  const { proxy, client } = await proxied(t);
  const finish = await makeBusy({ proxy, client });
  const { setImmediate } = globalThis;
  const mocks = ["setImmediate", "setTimeout"].map((name) => t.mock.method(globalThis, name, () => ({})));
  const calls = [];

  await times(3, () => new Promise((done) => setImmediate(() => done(calls.push(client.acquire(fresh(), LONG))))));
  await new Promise(setImmediate);
  for (const { mock } of mocks) mock.restore();
  await Promise.all(calls);

  assert.deepEqual(writesAt(proxy), ["POST POST POST"]);
  await finish();
});

test("waits, groups, shared owners, calls with headers and plain calls go alone", async (t) => {
  const { proxy, client } = await proxied(t);
  const body = () => ({ owner: "worker", timeout: 5 });

  await acquireMany(client, 2, { wait: 60 });
  await acquireMany(client, 2, { owner: "worker" }); // it has no undo, so it must be able to hang up
  const groups = await times(2, () => client.acquire([fresh(), fresh()], LONG));
  await Promise.all(groups.map((group) => group.release({ failed: true })));
  const jobs = await acquireMany(client, 2, { schedule: "@daily", timeZone: "UTC", startedAt: new Date() });
  await Promise.all(jobs.map((job) => job.release({ failure: "disk full" })));
  await times(2, () => client.ask("POST", pathOf(fresh()), { body, key: randomUUID() }));

  assert(proxy.requests.length >= 14);
  assert(!proxy.requests.some(isBatch));
});

test("extensions have a batch of their own, which does not wait for the acquires of its turn", async (t) => {
  const { proxy, client } = await proxied(t);
  const fire = watchTimers(t);
  const locks = await acquireMany(client, 2, { timeout: 600 });
  const finish = await makeBusy({ proxy, client });
  const resume = holdBack(proxy, ({ body }) => body.includes("POST"));
  const { now } = Date;
  t.mock.method(Date, "now", () => now() + 200_000);

  const acquiring = acquireMany(client, 2);
  fire(100, 200);

  await until(() => locks.every((lock) => lock.remaining() > 400) && proxy.requests.length === 2);
  assert.deepEqual(writesAt(proxy).sort(), ["POST POST", "PUT PUT"]);
  resume();
  await Promise.all([acquiring, finish()]);
});

test("a lease counts from before its batch was sent", async (t) => {
  const { proxy, client } = await proxied(t);
  const { now } = Date;
  proxy.delays = () => void t.mock.method(Date, "now", () => now() + 20_000);

  const locks = await acquireMany(client, 2);

  assert.deepEqual(writesAt(proxy), ["POST POST"]);
  assert(locks.every((lock) => lock.remaining() <= 880));
});

test("calls with different access tokens share no batch", async (t) => {
  const tenant = new AsyncLocalStorage();
  const { proxy, client } = await proxied(t, { token: () => tenant.getStore() });

  await Promise.all([..."abab"].map((name) => tenant.run(name, () => client.acquire(fresh(), { reason: name }))));

  const reasonsOf = (request) => operationsOf(request).map(({ body }) => body.reason);
  const seen = proxy.requests.map((request) => `${request.headers.authorization}: ${reasonsOf(request)}`);
  assert.deepEqual(seen.sort(), ["Bearer a: a,a", "Bearer b: b,b"]);
});

test("after a 401 for a batch, its calls go on together with the renewed access token", async (t) => {
  let token = "old";
  const { proxy, client } = await proxied(t, { token: () => token });
  proxy.answers = ({ headers }) => {
    token = "new";
    return headers.authorization === "Bearer old" && problem(401, "unauthenticated");
  };

  await acquireMany(client, 2);

  assert.deepEqual(writesAt(proxy), ["POST POST", "POST POST"]);
});

test("a call that is aborted before its batch leaves is not sent", async (t) => {
  const { proxy, client } = await proxied(t);
  const finish = await makeBusy({ proxy, client });
  const stop = new AbortController();
  const aborted = assert.rejects(client.acquire(fresh(), { signal: stop.signal }), { name: "AbortError" });
  const others = acquireMany(client, 2);
  await new Promise(process.nextTick); // after all microtasks, so the calls are gathered

  stop.abort();
  await Promise.all([aborted, others]);

  assert.deepEqual(writesAt(proxy), ["POST POST"]);
  assert.equal(proxy.requests.length, 1, "there is nothing to undo");
  await finish();
});

test("a call that is aborted in flight ends at once, spares the others, and is undone when its batch ends", async (t) => {
  const { proxy, client } = await proxied(t);
  const [resource, stop, resume] = [fresh(), new AbortController(), holdBack(proxy, isBatch)];
  const aborted = client.acquire(resource, { ...LONG, signal: stop.signal });
  const other = client.acquire(fresh(), LONG);
  await until(() => proxy.requests.length);
  // The undo's own repetitions never come.
  const { setTimeout } = globalThis;
  t.mock.method(globalThis, "setTimeout", (action, ms, ...rest) => setTimeout(action, ms === 500 ? 9e5 : ms, ...rest));
  let hasLooked = false;
  proxy.loses = ({ method }) => {
    hasLooked ||= method === "GET";
  };

  stop.abort();
  await assert.rejects(aborted, { name: "AbortError" });
  await until(() => hasLooked);
  resume();

  assert((await other).remaining() > 0);
  await until(() => writesAt(proxy).includes("DELETE"));
  await until(async () => !(await holdersOf(resource)).length);
  assert.deepEqual(writesAt(proxy).slice(0, 3), ["POST POST", "POST", "DELETE"]);
});

test("a call with a short deadline leaves its batch, and the others stay", async (t) => {
  const { proxy, client } = await proxied(t);
  const held = await client.acquire(fresh(), LONG);
  const finish = await makeBusy({ proxy, client });
  const [fire, resume] = [watchTimers(t), holdBack(proxy, isBatch)];
  const [releasing, acquiring] = [held.release(), client.acquire(fresh(), LONG)];
  await until(() => proxy.requests.length);

  fire(1, 4);
  await releasing;
  resume();

  assert((await acquiring).remaining() > 0);
  assert.deepEqual(operationsOf(proxy.requests[0]).length, 2);
  assert.deepEqual(new Set(writesAt(proxy).slice(1)), new Set(["DELETE"]));
  await finish();
});

test("after a batch has timed out, its calls use new connections", async (t) => {
  const firewall = await firewallOf(node);
  t.after(firewall.close);
  const client = new Gorilla(firewall.url);
  await times(6, () => client.ask("GET", pathOf("a")));
  await sleep(1);
  firewall.forget();
  const fire = watchTimers(t);
  const acquiring = acquireMany(client, 2);
  await until(() => firewall.tried.size);

  fire(400, 500);
  await acquiring;

  assert.equal(firewall.tried.size, 1);
});

test("the calls of a lost batch are repeated alone, under their keys", async (t) => {
  const { proxy, client } = await proxied(t);
  proxy.loses = isBatch;

  await acquireMany(client, 2, { owner: "worker", reuse: false });

  const [batch, ...repeats] = proxy.requests.filter(({ method }) => method === "POST");
  const keys = operationsOf(batch).map(({ idempotencyKey }) => idempotencyKey);
  assert.deepEqual(repeats.map(({ key }) => key).sort(), keys.sort());
});

test("a failure of a whole batch leaves its calls uncertain, unless a node says that nothing was done", async (t) => {
  const cases = [
    [{ status: 502 }, OutcomeUnknown],
    [{ status: 503 }, OutcomeUnknown],
    [problem(504, "outcome_unknown"), OutcomeUnknown],
    [{ status: 200, body: { results: [{ status: 204 }] } }, OutcomeUnknown],
    [{ status: 200, body: { results: [{ status: 204 }, { status: 200, body: {} }] } }, OutcomeUnknown],
    [problem(503, "no_quorum"), Unavailable],
    [{ status: 429 }, Unavailable],
  ];
  for (const [answer, error] of cases) {
    const { proxy, client } = await proxied(t);
    proxy.answers = () => (proxy.requests.length === 1 ? answer : { status: 403 });

    await times(2, () => assert.rejects(client.acquire(fresh()), error, JSON.stringify(answer)));

    assert.equal(writesAt(proxy)[0], "POST POST");
  }
});

test("a result's Retry-After pauses its call", async (t) => {
  const { proxy, client } = await proxied(t);
  const result = { ...problem(429, "rate_limited"), retryAfter: 77 };
  proxy.answers = () => proxy.requests.length === 1 && { status: 200, body: { results: [result, result] } };
  const fire = watchTimers(t);
  const acquiring = acquireMany(client, 2);

  await until(() => setTimeout.mock.calls.filter((call) => call.arguments[1] === 77_000).length === 2);
  fire(76, 77);

  await acquiring;
});

test("an endpoint that refuses a batch gets single requests for a minute", async (t) => {
  const { now } = Date;
  const page = { status: 200, type: "text/html", body: "Welcome" };
  for (const answer of [problem(404, "not_found"), { status: 403 }, { status: 413 }, { status: 302 }, page]) {
    const { proxy, client } = await proxied(t);
    proxy.answers = (request) => isBatch(request) && answer;

    await acquireMany(client, 2);
    await acquireMany(client, 2);
    const clock = t.mock.method(Date, "now", () => now() + 61_000);
    await acquireMany(client, 2);
    clock.mock.restore();

    assert.deepEqual(writesAt(proxy), ["POST POST", "POST", "POST", "POST", "POST", "POST POST", "POST", "POST"]);
  }
});

test("calls that exceed a node's limits for one batch are split", async (t) => {
  const { proxy, client } = await proxied(t);

  await acquireMany(client, 40, { metadata: "€".repeat(600) });
  const locks = await times(260, (at) => client.acquire(`${at}`, LONG));
  await Promise.all(locks.map((lock) => lock.release()));

  assert(proxy.requests.every(({ body }) => Buffer.byteLength(body) <= 65_536));
  assert(proxy.requests.every((request) => operationsOf(request).length <= 256));
  assert(proxy.requests.filter(isBatch).length >= 6);
});

test("a grant in a batch has its checkpoint's large integers exactly", async (t) => {
  const [{ proxy, client }, resource] = [await proxied(t), fresh()];
  const { body } = await gorilla.ask("POST", pathOf(resource), { body: () => ({ owner: "other", timeout: 900 }) });
  await fetch(`${node}${pathOf(resource)}/${body.token}/checkpoint`, {
    method: "PUT",
    headers: { "Content-Type": "application/json" },
    body: '{"checkpoint": {"id": 9007199254740993}, "release": true}',
  });

  const locks = await Promise.all([fresh(), resource].map((name) => client.acquire(name, LONG)));

  assert.deepEqual(writesAt(proxy), ["POST POST"]);
  assert.deepEqual([locks[0].checkpoint, locks[1].checkpoint], [undefined, { id: 9007199254740993n }]);
});

test("a wrapper of fetch, a dispatcher and a tracer see each call, in its own context", async () => {
  const [trace, { fetch }] = [new AsyncLocalStorage(), globalThis];
  await holdersOf("load");
  // Newer releases of Node.js have both, and use the second.
  const key = [2, 1].map((version) => Symbol.for(`undici.globalDispatcher.${version}`)).find((x) => x in globalThis);
  const agent = globalThis[key];
  let seen;
  const note = () => void seen.push(trace.getStore());
  const observers = [
    () => {
      globalThis.fetch = (...given) => note() ?? fetch(...given);
      return () => (globalThis.fetch = fetch);
    },
    () => {
      globalThis[key] = { dispatch: (...given) => note() ?? agent.dispatch(...given) };
      return () => (globalThis[key] = agent);
    },
    () => {
      const { dispatch } = agent;
      agent.dispatch = (...given) => note() ?? dispatch.apply(agent, given);
      return () => delete agent.dispatch;
    },
    () => {
      subscribe("undici:request:create", note);
      return () => unsubscribe("undici:request:create", note);
    },
  ];
  for (const observe of observers) {
    seen = [];
    const restore = observe();
    await times(3, (at) => trace.run(at, () => gorilla.acquire(fresh(), LONG))).finally(restore);
    assert.deepEqual(seen.filter((at) => at !== undefined).sort(), [0, 1, 2]);
  }
});

test("a process stays until its gathered calls have ended, and no longer", async () => {
  const program = `
    const gorilla = new (await import("${import.meta.resolve("gorilla-lock")}")).Gorilla("${node}");
    const cycle = async (at) => {
      await new Promise((resolve) => setTimeout(resolve, at));
      await gorilla.withLock("${fresh()}" + at, { timeout: 900 }, () => process.stdout.write("x"));
    };
    for (let at = 0; at < 8; at++) cycle(at);`;

  const options = { timeout: 100_000 };
  const { stdout } = await promisify(execFile)(process.execPath, ["--input-type=module", "-e", program], options);

  assert.equal(stdout, "xxxxxxxx");
});
