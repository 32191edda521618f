// What only the JavaScript client has: its arguments, values, environment and runtime.
// NODES: the URLs of real nodes; DEAD: a URL at which nobody listens; CERT and KEY: a pair from a private CA.
// LONG: 1 to run the slow cases and the repetitions too.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { setMaxListeners } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { hostname } from "node:os";
import { describe, it, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Gorilla, GorillaError, LockLost, OutcomeUnknown, Refused, Unavailable } from "gorilla-lock";
import { boundingNode, proxyOf, refusingNode } from "./faulty.mjs";

const [node] = process.env.NODES.split(",");
const gorilla = new Gorilla(node);
const isLong = process.env.LONG === "1";
const longTest = isLong ? test : () => undefined;
const fresh = (name) => `js/${name}/${randomUUID()}`;
const pathOf = (resource) => `/api/v1/locks/${encodeURIComponent(resource)}`;
const show = async (resource) => (await gorilla.ask("GET", pathOf(resource))).body;
const isHeld = async (resource) => (await show(resource)).held;
const force = (resource) => gorilla.ask("DELETE", `${pathOf(resource)}?reason=test`);
const checkpointOf = (resource) => gorilla.withLock(resource, (lock) => lock.checkpoint);

function setVariables(t, variables) {
  Object.assign(process.env, variables);
  t.after(() => {
    for (const name of Object.keys(variables)) delete process.env[name];
  });
}

async function listen(t, server, scheme = "http") {
  await new Promise((listening) => server.listen(0, "127.0.0.1", listening));
  t.after(() => server.close().closeAllConnections());
  return `${scheme}://127.0.0.1:${server.address().port}`;
}

async function proxied(t) {
  const proxy = await proxyOf(node);
  t.after(proxy.close);
  return proxy;
}

/** A server that refuses everything as a node would; `seen` collects the requests. */
async function refusing(t) {
  const seen = [];
  const server = http.createServer((request, response) => {
    seen.push(request);
    response.writeHead(409, { "content-type": "application/problem+json" });
    response.end(JSON.stringify({ status: 409, code: "lock_held", detail: "No." }));
  });
  return { seen, url: await listen(t, server) };
}

test("wrong arguments throw a TypeError before any request", async (t) => {
  const { seen, url } = await refusing(t);
  const client = new Gorilla(url);
  const work = () => assert.fail("the work ran");
  const calls = [
    [/^work:/, () => client.withLock("a")],
    [/^work:/, () => client.withLock("a", {})],
    [/^work:/, () => client.withLock("a", work, { timeout: 5 })],
    [/^work:/, () => client.withAnyLock(["a"], {}, Promise.resolve())],
    [/^work:/, () => client.runOnce("a", "today", {})],
    [/^label:/, () => client.runOnce("a", work)],
    [/^label:/, () => client.runOnce("a", "", work)],
    [/^options:/, () => client.withLock("a", 30, work)],
    [/^options:/, () => client.runOnce("a", "today", "soon", work)],
    [/^options:/, () => client.acquire("a", work)],
    ...[undefined, null, "", {}, NaN, "..", "a\nb", "\ud800", "x".repeat(256), ["a", undefined]].map((name) => [
      /^resource:/,
      () => client.withLock(name, work),
    ]),
    ...[[], ["\u00e9", "e\u0301"]].map((names) => [/^resources:/, () => client.acquire(names)]),
    ...Object.entries({ ttl: 5, timeout: 0, wait: NaN, limit: 1.5, mode: "read", owner: "", signal: {}, session: "s" })
      .concat([["metadata", { ids: new Set() }]])
      .map(([name, value]) => [new RegExp(`^${name}:`), () => client.acquire("a", { [name]: value })]),
    [/^onceFor:/, () => client.acquireAny(["a"], { onceFor: "today" })],
    [/^schedule:/, () => client.acquireAny(["a"], { schedule: "@daily" })],
    [/^schedule:/, () => client.runOnce("a", "today", { schedule: "@daily" }, work)],
    [/^schedule:/, () => client.runOnce("a", { schedule: "@daily", onceFor: "today" }, work)],
    [/^label:/, () => client.runOnce("a", { schedule: undefined }, work)],
    [/^work:/, () => client.runOnce("a", { schedule: "@daily" })],
    ...Object.entries({ schedule: "", timeZone: 2, grace: "1h", startedAt: new Date(NaN) })
      .concat([["startedAt", Date.now()]], [["skipOverdue", "yes"]])
      .concat([0, 11, 1.5, true].map((value) => ["attempts", value]))
      .map(([name, value]) => [
        new RegExp(`^${name}: must`),
        () => client.acquire("a", { schedule: "@daily", [name]: value }),
      ]),
    ...Object.entries({ timeZone: "UTC", grace: 60, startedAt: new Date(), attempts: 1 }).map(([name, value]) => [
      new RegExp(`^${name}: needs the option schedule`),
      () => client.runOnce("a", "today", { [name]: value }, work),
    ]),
    [/^body:/, () => client.ask("POST", "/api/v1/sessions", { body: { ttl: 5 } })],
    [/^path:/, () => client.ask("GET", "api/v1/locks")],
  ];
  for (const [message, call] of calls) await assert.rejects(call, { name: "TypeError", message });
  assert.equal(seen.length, 0);
});

test("options may be left out, and numbers may be names or come as strings", async () => {
  const resource = fresh("optional");
  assert.equal(await gorilla.withLock(resource, () => "done"), "done");
  assert.equal(await gorilla.withAnyLock([resource], (lock) => lock.resource), resource);
  assert.deepEqual(await gorilla.runOnce(resource, "today", () => 7), { ran: true, value: 7 });
  assert.equal((await gorilla.runOnce(resource, "today", () => 8)).ran, false);
  const options = { timeout: "20", wait: "1", owner: undefined };
  assert.equal(await gorilla.withLock(4711, options, (lock) => lock.resource), "4711");
});

test("a schedule is in the machine's time zone, and needs a timeZone if that is unknown", async (t) => {
  const options = { schedule: "0 22 * * *", startedAt: new Date("2025-05-04T22:30:00Z") };
  const dueAt = (more) => gorilla.withLock(fresh("zone"), { ...options, ...more }, (lock) => lock.dueAt.toISOString());
  // Intl reports the second zone by its former name, Asia/Calcutta.
  for (const [TZ, time] of Object.entries({ "Europe/Berlin": "20:00", "Asia/Kolkata": "16:30" })) {
    setVariables(t, { TZ });
    assert.equal(await dueAt(), `2025-05-04T${time}:00.000Z`);
  }
  for (const TZ of ["Nowhere/Land", "JST-9", "GMT+3"]) {
    setVariables(t, { TZ });
    await assert.rejects(dueAt(), { name: "TypeError", message: /^timeZone: .* unknown; pass/ });
    assert.equal(await dueAt({ timeZone: "UTC" }), "2025-05-04T22:00:00.000Z");
  }
});

test("a schedule that the node refuses, or is too old for, is an error that names the cause", async (t) => {
  const old = await refusingNode("schedule");
  t.after(old.close);
  const run = (client, options) => client.runOnce(fresh("refused"), options, () => assert.fail("the work ran"));
  await assert.rejects(run(new Gorilla(old.url), { schedule: "@daily" }), {
    code: "upgrade_unfinished",
    message: /Upgrade all nodes to 0\.4/,
  });
  await assert.rejects(run(gorilla, { schedule: "0 25 * * *" }), { code: "invalid_request", message: /schedule/ });
  await assert.rejects(run(gorilla, { schedule: "@daily", timeZone: "Berlin" }), { message: /timeZone/ });
});

test("a label that looks like a mistake gets one warning, and still works", async (t) => {
  const warnings = t.mock.method(console, "warn", () => {}).mock;
  const warningsOf = async (label) => {
    const resource = fresh("label");
    warnings.resetCalls();
    for (const ran of [true, false]) assert.equal((await gorilla.runOnce(resource, label, () => 0)).ran, ran);
    return warnings.calls.map((call) => call.arguments[0]).filter((text) => text.includes("the label"));
  };
  const mistakes = [
    [/length of time/, ["1d", "1h30m"]],
    [/like a schedule/, ["0 22 * * *", "*/5 * * * mon-fri", "@daily"]],
    [/not expanded/, [`day-\${DAY}`, "$(date +%F)", "{{ ds }}"]],
    [/"v1\\u\{(200b|a0)\}" has an invisible/, ["v1\u200b", "v1\u00a0"]],
    [/white space/, [" v1", "v1 "]],
  ];
  for (const [message, labels] of mistakes) {
    for (const label of labels) {
      const found = await warningsOf(label);
      assert.equal(found.length, 1, label);
      assert.match(found[0], message);
    }
  }
  for (const label of ["2025-05-04", "20250504", "4 May 2025", "123456d", "März", "2025-05-04T22:00 [0 22 * * *]"]) {
    assert.deepEqual(await warningsOf(label), []);
  }
});

test("an array is a group, with a fencing token for each lock", async () => {
  const names = [fresh("e\u0301"), fresh("b")];
  const lock = await gorilla.acquire(names);
  const states = await Promise.all(names.map(async (name) => (await gorilla.ask("GET", pathOf(name))).body));
  assert.deepEqual(lock.fencingTokens, Object.fromEntries(states.map((one) => [one.resource, one.fencingToken])));
  assert.deepEqual([lock.resource, lock.fencingToken], [lock.resources[0], states[0].fencingToken]);
  await assert.rejects(lock.finish({ checkpoint: 1 }), TypeError);
  assert.equal(await lock.release(), true);
  assert.deepEqual(await Promise.all(names.map(isHeld)), [false, false]);
});

test("work that blocks the thread beyond its lease ends with LockLost, and its label stays open", async () => {
  const resource = fresh("blocked");
  const block = (lock) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1000 * lock.remaining() + 5);
  await assert.rejects(gorilla.runOnce(resource, "today", { timeout: 1 }, block), LockLost);
  assert.equal((await gorilla.runOnce(resource, "today", () => 0)).ran, true);
});

test("a value that JSON can't hold is refused at any depth, and the checkpoint stays", async () => {
  const resource = fresh("values");
  const cycle = {};
  cycle.self = cycle;
  const values = [NaN, -Infinity, new Set([1]), new Map(), new Date(NaN), 1n, () => 1, Symbol("s"), /a/, cycle];
  values.push(new Uint8Array(1), Buffer.from("a"), new Error("no"), Promise.resolve(), [undefined], new Array(1));
  await gorilla.withLock(resource, async (lock) => {
    await lock.saveCheckpoint({ at: new Date(0), none: null, absent: undefined });
    for (const value of values.flatMap((one) => [one, { deep: [{ one }] }])) {
      await assert.rejects(lock.saveCheckpoint(value), TypeError);
      await assert.rejects(lock.finish({ checkpoint: value }), TypeError);
    }
  });
  assert.deepEqual(await checkpointOf(resource), { at: "1970-01-01T00:00:00.000Z", none: null });
});

test("a large integer of another client is read as a BigInt, and never written back rounded", async () => {
  const resource = fresh("large");
  const body = () => ({ owner: "other", timeout: 30 });
  const { token } = (await gorilla.ask("POST", pathOf(resource), { body })).body;
  const checkpoint = '{"id":-1234567890123456789,"text":"\\" 1234567890123456789","round":100000000000000000000}';
  await fetch(`${node}${pathOf(resource)}/${token}/checkpoint`, {
    method: "PUT",
    headers: { "content-type": "application/json" },
    body: `{"checkpoint":${checkpoint},"release":true}`,
  });
  const lock = await gorilla.acquire(resource);
  assert.deepEqual(lock.checkpoint, { id: -1234567890123456789n, text: '" 1234567890123456789', round: 1e20 });
  await assert.rejects(lock.saveCheckpoint(lock.checkpoint), /BigInt at "id".*convert it to a string/);
  assert.equal(await lock.release(), true);
});

test("endpoints are read as the Python client reads them", async (t) => {
  setVariables(t, { GORILLA_ENDPOINTS: ` ${process.env.DEAD}, ${node}/api/v1/ `, GORILLA_ENDPOINT: "ignored" });
  for (const client of [new Gorilla(), new Gorilla({ name: "a" }), new Gorilla(process.env.GORILLA_ENDPOINTS)]) {
    assert.equal(await client.withLock(fresh("endpoints"), () => true), true);
  }
  for (const given of ["", [], null, "n1:4000", "127.0.0.1:4000", "http://n1,n2", "http://", "http://u:secret@n1"]) {
    assert.throws(() => new Gorilla(given), { name: "TypeError", message: /^endpoints: (?!.*secret)/ });
  }
  process.env.GORILLA_ENDPOINTS = "";
  assert.throws(() => new Gorilla(), /^TypeError: GORILLA_ENDPOINT: "ignored" must be a URL/);
});

test("the access token comes from the option, the variable or the file, which is read again", async (t) => {
  const { seen, url } = await refusing(t);
  const sent = async (client) => {
    await assert.rejects(client.acquire("a"), Refused);
    return seen.at(-1).headers.authorization;
  };
  const file = `${randomUUID()}.token`;
  setVariables(t, { GORILLA_TOKEN: '"Bearer variable"', GORILLA_TOKEN_FILE: file, GORILLA_ID_TOKEN: "id" });
  assert.equal(await sent(new Gorilla(url, { token: "option" })), "Bearer option");
  assert.equal(await sent(new Gorilla(url)), "Bearer variable");
  process.env.GORILLA_TOKEN = "";
  const client = new Gorilla(url);
  for (const [content, token] of Object.entries({ "first\n": "first", second: "second", "": "second" })) {
    writeFileSync(file, content);
    assert.equal(await sent(client), `Bearer ${token}`);
  }
  process.env.GORILLA_TOKEN_FILE = "";
  assert.equal(await sent(new Gorilla(url)), "Bearer id");
});

test("the owner names host and process, and a refusal names the owner", async () => {
  const resource = fresh("owner");
  const lock = await gorilla.acquire(resource);
  const { owner } = lock;
  assert(owner.startsWith(`js/${hostname()}:${process.pid}/`), owner);
  await assert.rejects(gorilla.acquire(resource), ({ message }) => message.includes(`held by ${owner}`));
  assert.equal(await lock.release(), true);
});

test("a wait for a lock that GORILLA_LOCK_TOKEN holds is refused at once, unless the lock has room", async (t) => {
  const hold = async (options) => {
    const resource = fresh("outer");
    const body = () => ({ owner: "pipeline", timeout: 60, ...options });
    setVariables(t, { GORILLA_LOCK_TOKEN: (await gorilla.ask("POST", pathOf(resource), { body })).body.token });
    return resource;
  };
  const refusal = { code: "deadlock", message: /GORILLA_LOCK_TOKEN already holds/ };
  const exclusive = await hold({});
  await assert.rejects(gorilla.acquire(exclusive, { wait: 60 }), refusal);
  await assert.rejects(gorilla.acquire([fresh("free"), exclusive], { wait: 60 }), refusal);
  await assert.rejects(gorilla.acquire(await hold({ mode: "shared" }), { wait: 60 }), refusal);
  await assert.rejects(gorilla.acquire(exclusive, { wait: 0.1 }), { code: "wait_timeout" });
  const counted = await hold({ limit: 2 });
  await gorilla.withLock(counted, { limit: 2, wait: 60 }, () =>
    assert.rejects(gorilla.acquire(counted, { limit: 2, wait: 0.1 }), { code: "wait_timeout" }),
  );
});

test("a wait for the lock of a gorilla run around the program is refused", async (t) => {
  const resource = fresh("around");
  const body = () => ({ owner: "run", timeout: 60 });
  const { fencingToken, createdAt } = (await gorilla.ask("POST", pathOf(resource), { body })).body;
  setVariables(t, { GORILLA_OUTER_HOLDS: JSON.stringify([{ resource, fencingToken, grantedAt: createdAt }]) });
  await assert.rejects(gorilla.acquire(resource, { wait: 20 }), { code: "deadlock" });
});

test("a failed TLS handshake ends even a wait as Unavailable, and says how to trust a private CA", async (t) => {
  const pair = { cert: readFileSync(process.env.CERT), key: readFileSync(process.env.KEY) };
  const url = await listen(t, https.createServer(pair), "https");
  const acquire = (endpoint) => new Gorilla(endpoint).acquire("a", { wait: Infinity });
  await assert.rejects(acquire(url), { name: "Unavailable", message: /NODE_EXTRA_CA_CERTS=\/path/ });
  setVariables(t, { GORILLA_CA_FILE: "ours.pem" });
  await assert.rejects(acquire(url), { name: "Unavailable", message: /NODE_EXTRA_CA_CERTS=ours.pem/ });
  const plain = await listen(t, http.createServer());
  await assert.rejects(acquire(plain.replace("http:", "https:")), { name: "Unavailable", message: /handshake/ });
});

test("ask follows no redirect, and takes no foreign response for a node's", async (t) => {
  const server = http.createServer((request, response) => {
    const status = Number(request.url.slice(1));
    response.writeHead(status, { "content-type": "application/json", location: `${node}/_health` });
    response.end(JSON.stringify({ status, code: "lock_held" }));
  });
  const client = new Gorilla(await listen(t, server));
  await assert.rejects(client.ask("POST", "/301"), { name: "Unavailable", message: /redirects to http.*_health/ });
  await assert.rejects(client.ask("POST", "/409"), Unavailable);
  await assert.rejects(client.ask("POST", "/200", { deadline: 300 }), OutcomeUnknown);
  await assert.rejects(client.ask("DELETE", "/204", { deadline: 300 }), OutcomeUnknown);
});

test("an attempt with a signal keeps its timeout through garbage collections", async (t) => {
  const silent = await listen(t, http.createServer());
  // Node.js 20 loses a timeout signal inside AbortSignal.any, but only in optimised code.
  const any = t.mock.method(AbortSignal, "any");
  const collecting = setInterval(globalThis.gc, 100);
  t.after(() => clearInterval(collecting));
  const { signal } = new AbortController();
  assert.equal((await new Gorilla([silent, node]).ask("GET", "/_health", { signal, attempt: 500 })).status, 200);
  assert.equal(any.mock.callCount(), 0);
});

test("errors keep their names when a minifier renames the classes", () => {
  const errors = [new GorillaError(), new Refused(409, {}), new Unavailable(), new OutcomeUnknown(), new LockLost({})];
  for (const error of errors) Object.defineProperty(error.constructor, "name", { value: "k" });
  assert.equal(errors.map(({ name }) => name).join(), "GorillaError,Refused,Unavailable,OutcomeUnknown,LockLost");
});

test("work that throws is released as failed", async (t) => {
  const proxy = await proxied(t);
  const work = () => Promise.reject(new RangeError("no"));
  await assert.rejects(new Gorilla(proxy.url).withLock(fresh("failed"), work), RangeError);
  assert.match(proxy.requests.at(-1).url, /\?failed=true$/);
});

test("a finish without a response is repeated under the same key", async (t) => {
  setVariables(t, { GORILLA_DEADLINE: "1500ms" });
  const [proxy, resource] = [await proxied(t), fresh("finish")];
  const lock = await new Gorilla(proxy.url).acquire(resource, { onceFor: "today", wait: 30 });
  proxy.loses = () => true;
  await assert.rejects(lock.finish({ checkpoint: 7 }), OutcomeUnknown);
  assert.equal(lock.isReleased, false);
  proxy.loses = () => false;
  await lock.finish({ checkpoint: 7 });
  assert.deepEqual([lock.isReleased, lock.checkpoint, await checkpointOf(resource)], [true, 7, 7]);
  assert.equal(new Set(proxy.requests.filter(({ method }) => method === "PUT").map(({ key }) => key)).size, 1);
});

test("a wait that ends in an outage remembers a request that may have been granted", async (t) => {
  setVariables(t, { GORILLA_DEADLINE: "200ms" });
  const server = http.createServer(() => server.close().closeAllConnections());
  const client = new Gorilla(await listen(t, server), { slice: 0.2 });
  await assert.rejects(client.acquire(fresh("unknown"), { wait: 0.8 }), OutcomeUnknown);
});

const numberOf = ({ key }) => key.match(/^(?:instance=\w+;)?[\w-]{12};slot=(?<slot>[\w-]{24});seq=(?<seq>\d+)$/).groups;
const writesAt = (proxy) => proxy.requests.filter(({ method }) => method !== "GET");

test("every write of a hold is numbered, and new clients reuse the slot", async (t) => {
  const [proxy, resource] = [await proxied(t), fresh("numbered")];
  await new Gorilla(proxy.url).withLock(resource, { wait: 10, timeout: 3 }, async () => {
    await assert.rejects(new Gorilla(proxy.url).acquire(resource), { code: "lock_held" });
    while (!proxy.requests.some(({ method }) => method === "PUT")) await sleep(20);
  });
  await new Gorilla(proxy.url).withLock([resource, fresh("other")], () => 0);
  await (await new Gorilla(proxy.url).acquireAny([resource])).finish({ checkpoint: 1 });
  const numbers = writesAt(proxy).map(numberOf);
  assert.equal(new Set(numbers.map(({ slot }) => slot)).size, 1);
  assert(numbers.every(({ seq }, at) => at === 0 || Number(seq) > Number(numbers[at - 1].seq)));
});

test("a request that may be repeated keeps its slot from other calls", async (t) => {
  const [proxy, other] = [await proxied(t), await proxied(t)];
  const cycle = () => new Gorilla(other.url).withLock(fresh("between"), () => 0);
  const first = (method) => proxy.requests.find((one) => one.method === method);
  const lock = await new Gorilla(proxy.url).acquire(fresh("repeated"), { timeout: 6 });
  proxy.loses = ({ method }) => method === "PUT" && "hold";
  while (!first("PUT")) await sleep(20);
  await cycle();
  assert(writesAt(other).every((one) => numberOf(one).slot !== numberOf(first("PUT")).slot));
  proxy.loses = () => false;
  assert.equal(await lock.release(), true);

  setVariables(t, { GORILLA_DEADLINE: "1s" });
  const finishing = await new Gorilla(proxy.url).acquire(fresh("repeated"), { wait: 30 });
  proxy.loses = () => true;
  await assert.rejects(finishing.finish(), OutcomeUnknown);
  await gorilla.withLock(fresh("between"), () => 0);
  proxy.loses = () => false;
  await finishing.finish();
});

test("a superseded request goes on in a new slot, unless an earlier attempt was uncertain", async (t) => {
  const proxy = await proxied(t);
  const client = new Gorilla(proxy.url);
  /** Use the slot of a request with a higher number, as a clone of this process would. */
  const supersede = async (request) => {
    const { slot, seq } = numberOf(request);
    const key = `clone;slot=${slot};seq=${Number(seq) + 100}`;
    await gorilla.ask("POST", pathOf(fresh("clone")), { key, body: () => ({ owner: "clone", timeout: 1 }) });
  };
  const loseAndSupersede = () => {
    proxy.loses = (request) => {
      if (request.method === "GET") return false;
      proxy.loses = () => false;
      return supersede(request).then(() => true);
    };
  };
  const lock = await client.acquire(fresh("superseded"));
  await supersede(writesAt(proxy)[0]);
  assert.equal(await lock.release(), true);
  const [acquired, refused, released] = writesAt(proxy).map((one) => numberOf(one).slot);
  assert.deepEqual([refused === acquired, released === acquired], [true, false]);

  const finishing = await client.acquire(fresh("superseded"));
  loseAndSupersede();
  await assert.rejects(finishing.finish(), OutcomeUnknown);
  await assert.rejects(finishing.finish(), OutcomeUnknown, "its own release is no loss");

  loseAndSupersede();
  assert.equal(await client.withLock(fresh("superseded"), { wait: 30 }, () => "a wait goes on"), "a wait goes on");
  loseAndSupersede();
  await assert.rejects(client.acquire(fresh("superseded")), OutcomeUnknown);
});

/** Requests that `stalls` selects ignore their signal and hang until `resume`, like those of an ended Worker. */
function stallingFetch(t) {
  const { fetch } = globalThis;
  const stalled = { stalls: () => false, count: 0 };
  const resumed = new Promise((resolve) => (stalled.resume = resolve));
  t.mock.method(globalThis, "fetch", async (url, options) => {
    if (!stalled.stalls(options.method, url)) return fetch(url, options);
    stalled.count++;
    await resumed;
    return fetch(url, { ...options, signal: undefined });
  });
  return stalled;
}

test("a release in flight never ends the next hold of the same owner", { timeout: 60_000 }, async (t) => {
  for (const resource of [fresh("handover"), [fresh("handover"), fresh("other")]]) {
    const [proxy, stalled] = [await proxied(t), stallingFetch(t)];
    const [client, options] = [new Gorilla(proxy.url), { owner: "worker", reuse: true }];
    const first = await client.acquire(resource, options);
    stalled.stalls = (method) => method === "DELETE" && stalled.count === 0;
    const releasing = first.release();
    while (!stalled.count) await sleep(20);
    proxy.loses = () => stalled.resume(); // once the next request has got the same lease

    const second = await client.acquire(resource, options);

    assert.equal(await releasing, true);
    assert(second.fencingToken > first.fencingToken);
    assert.equal(await second.release(), true);
  }
});

test("work that outlives its lock never releases the next hold of the same owner", async (t) => {
  const [resource, options] = [fresh("outlived"), { owner: "worker", reuse: true }];
  const first = await gorilla.acquire(resource, options);
  const { now } = Date;
  const clock = t.mock.method(Date, "now", () => now() + 60_000);
  assert.equal(first.remaining(), 0);
  clock.mock.restore();

  const second = await gorilla.acquire(resource, options);
  await first.release({ failed: true });

  assert.equal(await second.release(), true);
});

test("a sleep counts after the clock was set back and an extension confirmed less", async (t) => {
  const lock = await gorilla.acquire(fresh("slept"), { timeout: 12 });
  const [{ now }, { fetch }] = [Date, globalThis];
  let [offsetMs, extensions] = [-86_400_000, 0];
  t.mock.method(Date, "now", () => now() + offsetMs);
  t.mock.method(globalThis, "fetch", async (url, options) => {
    const response = await fetch(url, options);
    if (options.method !== "PUT") return response;
    extensions++;
    return Response.json({ ...(await response.json()), timeout: 1 }, response);
  });

  while (extensions < 2 && !lock.signal.aborted) await sleep(20);
  assert(lock.remaining() > 1);
  offsetMs += 3_600_000;

  assert.equal(lock.remaining(), 0);
  await lock.release();
});

/** Leave a grant that the caller never heard of, and whose undo stalls before it asks for the secret. */
async function abandonGrant(t, resource, options) {
  const [proxy, stalled, stop] = [await proxied(t), stallingFetch(t), new AbortController()];
  const client = new Gorilla(proxy.url);
  proxy.loses = () => !stop.signal.aborted && (stop.abort() ?? "hold");
  stalled.stalls = (method) => method === "POST" && stop.signal.aborted && stalled.count === 0;
  await assert.rejects(client.acquire(resource, { timeout: 600, signal: stop.signal, ...options }));
  while (!stalled.count) await sleep(20);
  return { client, proxy, stalled };
}

test("a call replaces a stalled undo, which later spares that call's lock", { timeout: 60_000 }, async (t) => {
  for (const reuse of isLong ? [true, false] : [true]) {
    const resource = fresh("stalled");
    const { client, proxy, stalled } = await abandonGrant(t, resource, { owner: "twin", reuse: false });
    const lock = await client.acquire(resource, { owner: "twin", reuse, wait: 30 });
    const lateUndo = new Promise((responded) => (proxy.loses = () => responded()));
    stalled.resume();
    await lateUndo;
    await client.ask("GET", pathOf(resource));
    assert.equal(await lock.release(), true);
  }
});

test("a call keeps its deadline and its signal while every undo stalls", { timeout: 60_000 }, async (t) => {
  setVariables(t, { GORILLA_DEADLINE: "2s" });
  const resource = fresh("stalled");
  const { client, proxy, stalled } = await abandonGrant(t, resource);
  stalled.stalls = (method) => method === "GET";
  await assert.rejects(client.acquire(resource), { code: "lock_held" });
  const [stop, sent] = [new AbortController(), proxy.requests.length];
  stalled.stalls = (method) => method === "GET" && (stop.abort() ?? true);
  await assert.rejects(client.acquire(resource, { wait: Infinity, signal: stop.signal }), { name: "AbortError" });
  assert(proxy.requests.length > sent);
});

longTest("the calls of a lock end although an extension or a release has stalled", { timeout: 60_000 }, async (t) => {
  const [resource, stalled] = [fresh("stalled"), stallingFetch(t)];
  stalled.stalls = (method) => method === "PUT" && stalled.count === 0;
  const extending = await gorilla.acquire(resource, { timeout: 9 });
  while (!stalled.count) await sleep(20);
  assert.equal(await extending.release(), true);

  setVariables(t, { GORILLA_DEADLINE: "500ms" });
  const releasing = await new Gorilla(node).acquire(resource, { wait: 30 });
  stalled.stalls = (method) => method === "DELETE";
  releasing.release();
  await assert.rejects(releasing.finish(), OutcomeUnknown);
});

longTest("a save ends although an extension's new token never arrives", { timeout: 60_000 }, async (t) => {
  setVariables(t, { GORILLA_DEADLINE: "500ms" });
  const proxy = await proxied(t);
  const lock = await new Gorilla(proxy.url).acquire(fresh("save"), { timeout: 4, wait: 30 });
  await new Promise((extended) => {
    proxy.loses = ({ method, url }) => method === "PUT" && !url.endsWith("/checkpoint") && (extended() ?? "hold");
  });
  await assert.rejects(lock.saveCheckpoint(1), GorillaError);
  assert.equal(lock.signal.aborted, false);
  proxy.loses = () => false;
  await lock.release();
});

describe("long polls", { concurrency: true }, () => {
  it("a waiter collects the grant of a silent node from another", async (t) => {
    const [proxy, resource] = [await proxied(t), fresh("silent")];
    proxy.loses = () => "hold";
    const first = await gorilla.acquire(resource);
    process.env.GORILLA_ATTEMPT = "3s"; // only for this client: the other tests run meanwhile
    const impatient = new Gorilla([proxy.url, node]);
    delete process.env.GORILLA_ATTEMPT;
    const waiting = impatient.acquire(resource, { wait: 100 });
    while (!(await show(resource)).waiters.length) await sleep(20);
    await first.release();
    while (!(await isHeld(resource))) await sleep(20);
    const { fencingToken } = await show(resource);
    const lock = await waiting;
    assert.equal(lock.fencingToken, fencingToken);
    assert.equal(await lock.release(), true);
  });

  it("they have the maximum length if they lose their place", async (t) => {
    const [unkept, stop] = [await boundingNode(60, { position: 3 }), new AbortController()];
    t.after(unkept.close);
    const waiting = new Gorilla(unkept.url).acquire("a", { wait: 100, signal: stop.signal });
    while (unkept.bodies.length < 2) await sleep(20);
    stop.abort();
    await assert.rejects(waiting);
    const [first, second] = unkept.bodies.map(({ wait }) => Math.ceil(wait));
    assert.deepEqual([first, second], [4, 45]);
  });

  it("they grow with the place in the queue, and with the waits of the client", async (t) => {
    const [deep, stop] = [await boundingNode(60, { position: 500, keptFor: 5 }), new AbortController()];
    t.after(deep.close);
    setMaxListeners(30, stop.signal);
    const client = new Gorilla(deep.url, { name: "deep" });
    const waits = Array.from({ length: 30 }, () => client.acquire("a", { wait: 100, signal: stop.signal }));
    while (deep.bodies.length < 60) await sleep(20);
    stop.abort();
    await Promise.allSettled(waits);
    const count = (seconds) => deep.bodies.filter(({ wait }) => Math.ceil(wait) === seconds).length;
    assert.deepEqual([count(4), count(5), count(24)], [25, 5, 30]);
  });
});

test("an aborted acquire leaves no grant of any kind, but spares one that another job may use", async (t) => {
  const abortAtGrant = async (call, options) => {
    const [proxy, resource, stop] = [await proxied(t), fresh("aborted"), new AbortController()];
    proxy.loses = () => !stop.signal.aborted && (stop.abort() ?? "hold");
    const acquiring = call(new Gorilla(proxy.url), resource, { timeout: 600, signal: stop.signal, ...options });
    await assert.rejects(acquiring, { name: "AbortError" });
    return resource;
  };
  const one = (client, resource, options) => client.acquire(resource, options);
  const group = (client, resource, options) => client.acquire([fresh("other"), resource], options);
  const any = (client, resource, options) => client.acquireAny([resource, fresh("other")], options);
  const spared = await abortAtGrant(one, { owner: "twin" });
  const kinds = [
    [one, { limit: 2 }],
    [one, { mode: "shared" }],
    [one, { owner: "twin", reuse: false }],
    [group],
    [any],
  ];
  for (const resource of await Promise.all(kinds.map((kind) => abortAtGrant(...kind)))) {
    while (await isHeld(resource)) await sleep(20);
  }
  assert.equal(await isHeld(spared), true);
  await force(spared);
});
