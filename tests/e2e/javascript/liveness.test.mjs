// A healthy holder keeps its lock, and a lock that nobody uses is released.
// NODES: the URLs of real nodes. CERT, KEY: a certificate for localhost, which NODE_EXTRA_CA_CERTS trusts.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import dns from "node:dns";
import { once, setMaxListeners } from "node:events";
import { readFileSync } from "node:fs";
import net from "node:net";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import tls from "node:tls";
import { promisify } from "node:util";
import { Gorilla, GorillaError, LockLost, Unavailable } from "gorilla-lock";
import { proxyOf } from "./faulty.mjs";

const [node] = process.env.NODES.split(",");
const gorilla = new Gorilla(node);
const LIMIT = { timeout: 60_000 }; // far less than a lease
const LONG = { timeout: 600 };
const fresh = (name) => `js/${name}/${randomUUID()}`;
const pathOf = (resource) => `/api/v1/locks/${encodeURIComponent(resource)}`;
const isHeld = async (resource) => (await gorilla.ask("GET", pathOf(resource))).body.holders.length > 0;
const countOf = (proxy, wanted) => proxy.requests.filter(({ method }) => method === wanted).length;
/** A response after which the client gives up at once. */
const REJECTION = { status: 400, body: "not a node" };

async function until(t, condition) {
  while (!(await condition())) await sleep(20, undefined, { signal: t.signal });
}

async function proxied(t) {
  const proxy = await proxyOf(node);
  t.after(proxy.close);
  return proxy;
}

/** Let the client's background pauses pass a hundred times as fast, on its timers and its clock. */
function hurryBackground(t) {
  const [{ setTimeout: realSetTimeout }, { now }] = [globalThis, Date];
  const skipped = { ms: 0 };
  t.mock.method(Date, "now", () => now() + skipped.ms);
  t.mock.method(globalThis, "setTimeout", (action, ms, ...rest) => {
    const timer = realSetTimeout(action, ms, ...rest);
    if (!/\bat idle\b/.test(new Error().stack)) return timer;
    clearTimeout(timer);
    return realSetTimeout(() => {
      skipped.ms += ms;
      action();
    }, ms / 100);
  });
  return skipped;
}

/** Replace the system's resolver. Names have its `address`, unless `failure` is a code or "silence". */
function stubResolver(t) {
  const resolver = { failure: undefined, lookups: 0, address: "127.0.0.1", delayMs: 0 };
  t.mock.method(dns, "lookup", (_name, options, ...rest) => {
    const respond = rest[0] ?? options;
    const { failure, address, delayMs } = resolver;
    resolver.lookups++;
    if (failure === "silence") return;
    const error = failure && Object.assign(new Error(failure), { code: failure, syscall: "getaddrinfo" });
    const found = options.all ? [[{ address, family: 4 }]] : [address, 4];
    setTimeout(() => (error ? respond(error) : respond(null, ...found)), delayMs);
  });
  return resolver;
}

/** A door to `target`, which has a host name and can close its connections. With `credentials`, it ends TLS. */
async function namedDoor(t, target, credentials) {
  const sockets = new Set();
  const forward = (socket) => {
    const onward = net.connect(new URL(target).port, "127.0.0.1");
    sockets.add(socket);
    socket.pipe(onward).pipe(socket);
    for (const end of [socket, onward]) end.on("error", () => undefined);
    socket.on("close", () => sockets.delete(socket) && onward.destroy());
  };
  const server = credentials ? tls.createServer(credentials, forward) : net.createServer(forward);
  await once(server.listen(0, "127.0.0.1"), "listening");
  const disconnect = () => Promise.all([...sockets].map((socket) => once(socket.end(), "close")));
  t.after(() => {
    for (const socket of sockets) socket.destroy();
    server.close();
  });
  return { server, disconnect, url: `${credentials ? "https" : "http"}://localhost:${server.address().port}` };
}

/** A client that reads these variables. */
function clientWith(url, variables) {
  Object.assign(process.env, variables);
  const client = new Gorilla(url);
  for (const name of Object.keys(variables)) delete process.env[name];
  return client;
}

// This comes first, so that no other test's background work moves the clock.
test("a grant that never arrived is released right after an outage of minutes", LIMIT, async (t) => {
  const [proxy, resource, stop] = [await proxied(t), fresh("undone"), new AbortController()];
  const skipped = hurryBackground(t);
  let recoveredMs;
  proxy.answers = () => {
    if (skipped.ms < 200_000) return stop.signal.aborted && REJECTION;
    recoveredMs ??= skipped.ms;
  };
  proxy.loses = () => !stop.signal.aborted && (stop.abort() ?? "hold");

  await assert.rejects(new Gorilla(proxy.url).acquire(resource, { ...LONG, signal: stop.signal }));

  await until(t, () => countOf(proxy, "DELETE") > 0);
  await until(t, async () => !(await isHeld(resource)));
  assert(recoveredMs <= 202_000, `${recoveredMs} ms`);
});

test("a generator function is refused as work, before any request", async (t) => {
  const proxy = await proxied(t);
  const client = new Gorilla(proxy.url);
  const generators = [function* () {}, async function* () {}];
  for (const work of [...generators, ...generators.map((generator) => generator.bind(null))]) {
    const calls = [
      () => client.withLock("a", work),
      () => client.withAnyLock(["a"], {}, work),
      () => client.runOnce("a", "today", work),
      () => client.runOnce("a", { schedule: "@daily" }, work),
    ];
    for (const call of calls) await assert.rejects(call, { name: "TypeError", message: /^work: .*generator/ });
  }
  assert.equal(proxy.requests.length, 0);
});

test("the connection to a node outlasts the 4 s after which fetch would close it", async (t) => {
  const [resolver, door] = [stubResolver(t), await namedDoor(t, node)];
  const lock = await new Gorilla(door.url).acquire(fresh("idle"), LONG);
  const { lookups } = resolver;
  await sleep(5_500);

  assert.equal(await lock.release(), true);

  assert.equal(resolver.lookups, lookups);
});

test("in a DNS outage, the last address extends and releases locks, and does nothing else", LIMIT, async (t) => {
  const resolver = stubResolver(t);
  for (const failure of ["EAI_AGAIN", "silence"]) {
    resolver.failure = undefined;
    const proxy = await proxied(t);
    const door = await namedDoor(t, proxy.url);
    const [client, impatient] = [new Gorilla(door.url), clientWith(door.url, { GORILLA_DEADLINE: "300ms" })];
    const locks = await Promise.all([1, 2].map(() => client.acquire(fresh("dns"), { timeout: 9 })));
    const saving = await impatient.acquire(fresh("dns"), { ...LONG, wait: 30 });
    resolver.failure = failure;
    await door.disconnect();
    proxy.requests.length = 0;

    await until(t, () => countOf(proxy, "PUT") >= 2 || locks.some((lock) => lock.signal.aborted));
    const others = [impatient.acquire(fresh("dns")), impatient.acquire(fresh("dns")), saving.saveCheckpoint(1)];
    await Promise.all(others.map((call) => assert.rejects(call, GorillaError)));

    assert.deepEqual(await Promise.all(locks.map((lock) => lock.release())), [true, true]);
    assert(proxy.requests.every(({ method, url }) => /PUT|DELETE/.test(method) && !url.includes("checkpoint")));
  }
});

test("with slow lookups, a release follows a name that has moved from an address that hangs", LIMIT, async (t) => {
  const door = await namedDoor(t, node);
  const moved = net.createServer(door.server.listeners("connection")[0]);
  await once(moved.listen(door.server.address().port, "127.0.0.2"), "listening");
  t.after(() => moved.close());
  const resolver = stubResolver(t);
  const client = clientWith(door.url, { GORILLA_ATTEMPT: "1500ms", GORILLA_DEADLINE: "40s" });
  const lock = await client.acquire(fresh("moved"), LONG);
  door.server.removeAllListeners("connection").on("connection", (socket) => {
    socket.resume().on("error", () => undefined);
    Object.assign(resolver, { address: "127.0.0.2", delayMs: 700 });
  });
  await door.disconnect();

  await lock.finish();
});

test("a name that no longer exists has no last address", LIMIT, async (t) => {
  const [resolver, proxy] = [stubResolver(t), await proxied(t)];
  const door = await namedDoor(t, proxy.url);
  const client = clientWith(door.url, { GORILLA_DEADLINE: "500ms" });
  const lock = await client.acquire(fresh("gone"), { ...LONG, wait: 30 });
  resolver.failure = "ENOTFOUND";
  await door.disconnect();
  await assert.rejects(client.ask("GET", pathOf("a")), Unavailable);
  resolver.failure = "EAI_AGAIN";

  await assert.rejects(lock.finish(), Unavailable);

  assert.equal(countOf(proxy, "DELETE"), 0);
  resolver.failure = undefined;
  await until(t, () => lock.isReleased);
});

test("at the last address, TLS still verifies the name", LIMIT, async (t) => {
  const credentialsOf = (prefix) => ({
    cert: readFileSync(process.env[`${prefix}CERT`]),
    key: readFileSync(process.env[`${prefix}KEY`]),
  });
  const [resolver, door] = [stubResolver(t), await namedDoor(t, node, credentialsOf(""))];
  const client = new Gorilla(door.url);
  const [first, second] = [await client.acquire(fresh("tls"), LONG), await client.acquire(fresh("tls"), LONG)];
  resolver.failure = "EAI_AGAIN";
  await door.disconnect();
  assert.equal(await first.release(), true);

  door.server.setSecureContext(credentialsOf("OTHER_"));

  await assert.rejects(second.finish(), /altnames/);
  door.server.setSecureContext(credentialsOf(""));
  await until(t, () => second.isReleased);
});

test("an unconfirmed release is repeated with its outcome, and a later call learns the result", LIMIT, async (t) => {
  const proxy = await proxied(t);
  const client = new Gorilla(proxy.url);
  const [plain, group, labelled] = [fresh("plain"), [fresh("group"), fresh("group")], fresh("labelled")];
  const released = await client.acquire(plain, LONG);
  const finished = await client.acquire(labelled, { ...LONG, onceFor: "today" });
  await client.withLock(group, LONG, () => (proxy.answers = () => REJECTION));
  assert.equal(await released.release(), false);
  await assert.rejects(finished.finish({ checkpoint: 7 }), Unavailable);

  proxy.answers = () => false;

  await until(t, async () => released.isReleased && finished.isReleased && !(await isHeld(group[1])));
  await assert.rejects(released.finish(), LockLost);
  assert.deepEqual([await released.release(), await released.release()], [true, false]);
  await finished.finish({ checkpoint: 7 });
  assert.equal((await client.runOnce(labelled, "today", assert.fail)).ran, false);
});

test("a repeated release spares a later hold and a shared owner, and aborts no signal", LIMIT, async (t) => {
  const [proxy, resource] = [await proxied(t), fresh("later")];
  const [client, own] = [new Gorilla(proxy.url), { ...LONG, owner: "worker", reuse: false }];
  const shared = await client.acquire(fresh("shared"), { ...own, reuse: true });
  const first = await client.acquire(resource, own);
  proxy.answers = () => REJECTION;
  assert.deepEqual([await shared.release(), await first.release()], [false, false]);
  await gorilla.ask("DELETE", `${pathOf(resource)}?reason=test`);
  const second = await gorilla.acquire(resource, own);

  proxy.answers = () => false;

  await until(t, () => countOf(proxy, "GET") > 0); // it follows the repeated release
  assert.deepEqual([await isHeld(shared.resource), first.signal.aborted], [true, false]);
  assert.equal(await second.release(), true);
});

/** Acquire with a retry, after which a late copy of the first request might still be granted. */
async function acquireWithRetry(proxy, client, resource, options) {
  const failures = [{ status: 502, body: "bad gateway" }];
  proxy.answers = () => failures.pop();
  return await client.acquire(resource, options);
}

test("after a confirmed release, the background doesn't look for a grant", LIMIT, async (t) => {
  const [proxy, other] = [await proxied(t), await proxied(t)];
  const [client, own] = [new Gorilla(proxy.url), { ...LONG, owner: "worker", reuse: false }];
  const prompt = await acquireWithRetry(proxy, client, fresh("prompt"), own);
  const repeated = await acquireWithRetry(proxy, client, fresh("repeated"), own);
  const witness = await new Gorilla(other.url).acquire(fresh("witness"), LONG);
  assert.equal(await prompt.release(), true);
  proxy.answers = other.answers = () => REJECTION;
  assert.deepEqual([await repeated.release(), await witness.release()], [false, false]);

  proxy.answers = () => false;

  await until(t, () => repeated.isReleased);
  const tries = other.requests.length;
  await until(t, () => other.requests.length > tries + 1); // the background has had further rounds
  assert.equal(countOf(proxy, "GET"), 0);
  other.answers = () => false;
  await until(t, () => witness.isReleased);
});

test("an undo doesn't probe a later lock of its client that has the same owner", LIMIT, async (t) => {
  const [proxy, resource, stop] = [await proxied(t), fresh("live"), new AbortController()];
  const [client, own] = [new Gorilla(proxy.url), { ...LONG, owner: "worker", reuse: false }];
  proxy.answers = () => stop.abort() ?? REJECTION;
  await assert.rejects(client.acquire(resource, { ...own, signal: stop.signal }));
  proxy.answers = ({ method }) => method === "GET" && REJECTION;
  const lock = await client.acquire(resource, own);
  proxy.requests.length = 0;

  proxy.answers = () => false;

  await until(t, () => countOf(proxy, "GET") >= 2);
  assert.equal(countOf(proxy, "POST"), 0);
  assert.equal(await lock.release(), true);
});

test("after many aborted calls in a stall, few undos are in flight, and all grants are released", LIMIT, async (t) => {
  const [proxy, stop] = [await proxied(t), new AbortController()];
  const [client, resources] = [new Gorilla(proxy.url), Array.from({ length: 40 }, () => fresh("stall"))];
  const counts = { grants: 0, reads: 0, mostReads: 0 };
  const { fetch } = globalThis;
  t.mock.method(globalThis, "fetch", (url, options) => {
    if (options.method !== "GET" || !url.startsWith(proxy.url)) return fetch(url, options);
    counts.mostReads = Math.max(counts.mostReads, ++counts.reads);
    return fetch(url, options).finally(() => counts.reads--);
  });
  setMaxListeners(0, stop.signal);
  proxy.loses = () => ++counts.grants && "hold";
  const calls = resources.map((resource) => client.acquire(resource, { ...LONG, wait: 60, signal: stop.signal }));
  await until(t, () => counts.grants >= resources.length);
  Object.assign(proxy, { delays: () => sleep(2_000), answers: () => REJECTION });

  stop.abort();
  await Promise.all(calls.map((call) => assert.rejects(call)));
  await until(t, () => countOf(proxy, "GET") > 16);
  Object.assign(proxy, { delays: () => undefined, answers: () => false, loses: () => false });

  for (const resource of resources) await until(t, async () => !(await isHeld(resource)));
  assert.equal(counts.mostReads, 16);
});

/** Run a module in a process of its own, and return what it prints. */
async function runProgram(t, source, variables) {
  const options = { cwd: new URL(".", import.meta.url), env: { ...process.env, ...variables }, signal: t.signal };
  return (await promisify(execFile)(process.execPath, ["--input-type=module", "-e", source], options)).stdout;
}

test("a program exits although the repetitions of its unconfirmed releases overlap", LIMIT, async (t) => {
  const printed = await runProgram(
    t,
    `
    import { setTimeout as sleep } from "node:timers/promises";
    import { Gorilla } from "gorilla-lock";
    const acquire = (name) => new Gorilla("${node}").acquire("${fresh("exit")}" + name, { timeout: 600 });
    const locks = await Promise.all(Array.from("abcd", acquire));
    let requests = 0;
    globalThis.fetch = () => sleep(1_500, new Response(String(++requests), { status: 400 }));
    await Promise.all(locks.map((lock, at) => sleep(500 * at).then(() => lock.release())));
    while (requests <= locks.length) await sleep(20);
    console.log("done");`,
  );

  assert.equal(printed, "done\n");
});

test("a program exits although the connections of its undo hang in their TLS handshakes", LIMIT, async (t) => {
  const silent = net.createServer((socket) => socket.resume().on("error", () => undefined));
  await once(silent.listen(0, "127.0.0.1"), "listening");
  t.after(() => silent.close());

  const printed = await runProgram(
    t,
    `
    import { Gorilla } from "gorilla-lock";
    const client = new Gorilla("https://127.0.0.1:${silent.address().port}");
    const acquire = (_, at) => client.acquire("a" + at, { timeout: 600, signal: AbortSignal.timeout(1_000) });
    await Promise.any(Array.from({ length: 200 }, acquire)).catch(() => console.log("done"));`,
  );

  assert.equal(printed, "done\n");
});

test("a release needs no thread, although its connection was closed", LIMIT, async (t) => {
  const proxy = await proxied(t);
  const door = await namedDoor(t, proxy.url);
  proxy.answers = ({ url }) => url === "/disconnect" && door.disconnect() && REJECTION;

  const printed = await runProgram(
    t,
    `
    import { execFileSync } from "node:child_process";
    import fs from "node:fs";
    import { Gorilla } from "gorilla-lock";
    const lock = await new Gorilla("${door.url}").acquire("${fresh("busy")}", { timeout: 600 });
    await fetch("${proxy.url}/disconnect");
    execFileSync("mkfifo", ["pipe"]);
    const blocked = fs.promises.readFile("pipe");
    lock.release();
    while (!lock.isReleased) await new Promise((resolve) => setTimeout(resolve, 20));
    fs.writeFileSync("pipe", "released");
    console.log(String(await blocked));
    fs.rmSync("pipe");`,
    { UV_THREADPOOL_SIZE: "1" },
  );

  assert.equal(printed, "released\n");
});
