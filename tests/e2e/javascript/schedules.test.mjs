// Scheduled jobs: zones, warnings, overdue starts, attempts, and the guide's example.
// NODES: the URLs of real nodes; GUIDE: the path of the guide; ZONES: a directory of zone files.
// TEXTS: pairs of a failure text and its clean form, as JSON.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { readFileSync, symlinkSync } from "node:fs";
import os from "node:os";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { Gorilla } from "gorilla-lock";
import { proxyOf, refusingNode } from "./faulty.mjs";

const [node] = process.env.NODES.split(",");
const gorilla = new Gorilla(node);
const fresh = (name) => `js/${name}/${randomUUID()}`;
const show = async (resource) => (await gorilla.ask("GET", `/api/v1/locks/${encodeURIComponent(resource)}`)).body;
const hoursAgo = (hours) => new Date(Date.now() - hours * 3_600_000);
const dailyAt = (date) => ({ schedule: `${date.getUTCMinutes()} ${date.getUTCHours()} * * *`, timeZone: "UTC" });
const never = () => assert.fail("the work ran");
const fail = () => Promise.reject(new RangeError("the work fails"));
const outcomeOf = (call) =>
  call.then(
    ({ ran }) => (ran ? "ran" : "done"),
    (error) => (error.name === "Refused" ? error.code : error.name),
  );

async function proxied(t) {
  const proxy = await proxyOf(node);
  t.after(proxy.close);
  return [proxy, new Gorilla(proxy.url)];
}

function captureWarnings(t) {
  const warnings = [];
  t.mock.method(console, "warn", (text) => warnings.push(text));
  return warnings;
}

function setZone(t, zone) {
  process.env.TZ = zone;
  t.after(() => delete process.env.TZ);
}

/** Return the zone and the headers that a call states. */
async function statedBy(t, options) {
  const [proxy, client] = await proxied(t);
  await client.runOnce(fresh("zone"), { schedule: "* * * * *", ...options }, () => 0);
  const [{ body, headers }] = proxy.requests;
  return [JSON.parse(body).timeZone, headers["gorilla-utc-offset"], headers["gorilla-start"]];
}

test("the offset is sent only with the client's own zone, and only a given start is explicit", async (t) => {
  setZone(t, "America/St_Johns");
  const startedAt = new Date("2025-01-04T12:00:00Z");
  assert.deepEqual(await statedBy(t, { startedAt }), ["America/St_Johns", "-03:30", "explicit"]);
  assert.deepEqual(await statedBy(t, { timeZone: "Asia/Tokyo" }), ["Asia/Tokyo", undefined, undefined]);
  setZone(t, "Nowhere/Land");
  for (const options of [
    { schedule: "CRON_TZ=Asia/Tokyo * * * * *", timeZone: "UTC" },
    { schedule: "TZ=Asia/Tokyo @daily" },
  ]) {
    assert.deepEqual(await statedBy(t, options), ["Asia/Tokyo", undefined, undefined]);
  }
});

/** Return the machine, user and description that a call states. */
async function originOf(t, options) {
  const [proxy, client] = await proxied(t);
  await client.withLock(fresh("origin"), options, () => 0);
  const [{ headers }] = proxy.requests;
  return ["machine", "user", "description"].map((name) => headers[`gorilla-${name}`]);
}

test("only the start of a job names its machine, user and description", async (t) => {
  const here = [os.hostname(), os.userInfo().username];
  assert.deepEqual(await originOf(t, {}), [undefined, undefined, undefined]);
  assert.deepEqual(await originOf(t, { schedule: "* * * * *" }), [...here, undefined]);
  for (const [description, sent] of [
    ["", "%20"],
    ["ö\r\n 1%\ud800", "%C3%B6%201%25%EF%BF%BD"],
    [`a${"🦍".repeat(9_999)}`, `a${"%F0%9F%A6%8D".repeat(199)}`],
  ]) {
    assert.deepEqual(await originOf(t, { onceFor: "v1", description }), [...here, sent]);
  }
  await assert.rejects(originOf(t, { description: "Backup" }), /^TypeError: description: needs a schedule or a label/);
});

test("the machine is read for each start, the variable overrides it, and a page names none", async (t) => {
  t.after(() => delete process.env.GORILLA_MACHINE && delete globalThis.document);
  t.mock.method(os, "hostname", () => "clone");
  assert.equal((await originOf(t, { onceFor: "v1" }))[0], "clone");
  process.env.GORILLA_MACHINE = "pod ä";
  assert.equal((await originOf(t, { onceFor: "v1" }))[0], "pod%20%C3%A4");
  globalThis.document = {};
  assert.deepEqual(await originOf(t, { onceFor: "v1" }), [undefined, undefined, undefined]);
});

test("a zone that Intl has guessed wrongly is replaced by one with the offsets of Date", async (t) => {
  t.mock.method(Intl.DateTimeFormat.prototype, "resolvedOptions", () => ({ timeZone: "America/Chicago" }));
  const options = { schedule: "0 3 * * *", startedAt: new Date("2025-06-10T12:00:00Z") };
  // In June, Bogota has the offset of Chicago.
  for (const zone of ["Asia/Shanghai", "America/Bogota", "Asia/Kolkata", "Europe/Berlin", "UTC"]) {
    setZone(t, zone);
    assert.notEqual((await statedBy(t, options))[0], "America/Chicago");
    assert.equal(await gorilla.withLock(fresh("guess"), options, (lock) => lock.dueAt.getHours()), 3);
  }
});

test("a TZ that names a file gives a zone in which Date's 03:00 is due", async (t) => {
  const [proxy] = await proxied(t);
  const program = `
    import { Gorilla } from "${import.meta.resolve("gorilla-lock")}";
    const options = { schedule: "0 3 * * *", startedAt: new Date(2025, 5, 10, 3) };
    console.log(await new Gorilla().withLock(process.argv[1], options, (lock) => lock.dueAt - options.startedAt));`;
  for (const [link, zone] of Object.entries({ fixed: "Asia/Tokyo", changing: "Europe/Berlin" })) {
    symlinkSync(`${process.env.ZONES}/${zone}`, link);
    // Node.js reads such a TZ only at its start, and ignores a path with digits.
    const env = { TZ: `:/proc/self/cwd/${link}`, GORILLA_ENDPOINTS: proxy.url };
    const words = ["--input-type=module", "--eval", program, fresh("file")];
    assert.equal((await promisify(execFile)(process.execPath, words, { env })).stdout, "0\n");
  }
  assert.equal(JSON.parse(proxy.requests[0].body).timeZone, "Asia/Tokyo");
});

test("a schedule needs no access to the environment", async (t) => {
  const { env } = process;
  const deniesZone = (target, name) => (name === "TZ" ? assert.fail("access denied") : target[name]);
  process.env = new Proxy(env, { get: deniesZone });
  t.after(() => (process.env = env));
  assert.equal(await gorilla.withLock(fresh("denied"), { schedule: "* * * * *" }, () => "ran"), "ran");
});

test("a start far from its due time logs one warning, whether it runs or not, unless it is explicit", async (t) => {
  const [warnings, options] = [captureWarnings(t), dailyAt(hoursAgo(5))];
  for (const resource of [[fresh("late")], [fresh("late"), fresh("db")]]) {
    for (const outcome of ["ran", "done"]) {
      assert.equal(await outcomeOf(gorilla.runOnce(resource[1] ? resource : resource[0], options, () => 0)), outcome);
      assert.equal(warnings.length, 1);
      assert(warnings.pop().includes(resource[0]));
    }
  }
  await gorilla.runOnce(fresh("late"), { ...options, startedAt: new Date() }, () => 0);
  assert.deepEqual(warnings, []);
});

test("an older node's refusal of a new option names the release that has it", async (t) => {
  for (const [name, value] of Object.entries({ skipOverdue: true, attempts: 1 })) {
    const old = await refusingNode(name);
    t.after(old.close);
    const run = (options) => new Gorilla(old.url).runOnce("a", { schedule: "@daily", ...options }, never);
    const message = new RegExp(`${name}. Upgrade all nodes to 0.5`);
    await assert.rejects(run({ [name]: value }), { code: "upgrade_unfinished", message });
    await assert.rejects(run({ skipOverdue: false }), { code: "lock_held" });
  }
});

test("an overdue start and one without attempts left are refused, and not reported as done", async () => {
  const [resource, options] = [fresh("refused"), { schedule: "@daily", startedAt: hoursAgo(48) }];
  const run = (more, work) => outcomeOf(gorilla.runOnce(resource, { ...options, ...more }, work));
  assert.equal(await run({ skipOverdue: true }, never), "overdue");
  for (const outcome of ["RangeError", "RangeError", "attempts_exhausted"]) {
    assert.equal(await run({ attempts: "2" }, fail), outcome);
  }
});

test("a grant that the caller never received is no attempt", async (t) => {
  for (const names of [[fresh("unused")], [fresh("unused"), fresh("db")]]) {
    const [[proxy, client], stop] = [await proxied(t), new AbortController()];
    const resource = names[1] ? names : names[0];
    const options = { ...dailyAt(hoursAgo(5)), startedAt: new Date(), attempts: 1, timeout: 600 };
    proxy.loses = () => !stop.signal.aborted && (stop.abort() ?? "hold");
    const aborted = client.runOnce(resource, { ...options, signal: stop.signal }, never);
    assert.equal(await outcomeOf(aborted), "AbortError");

    assert.equal(await outcomeOf(client.runOnce(resource, options, () => 0)), "ran");
  }
});

test("the next call for a job first repeats the release that records a success", async (t) => {
  process.env.GORILLA_DEADLINE = "300ms";
  const [[proxy, client], resource] = [await proxied(t), fresh("used")];
  delete process.env.GORILLA_DEADLINE;
  const options = { ...dailyAt(hoursAgo(5)), startedAt: new Date(), attempts: 1, timeout: 600 };
  assert.equal(await outcomeOf(client.runOnce(resource, options, () => (proxy.isDown = true))), "Unavailable");
  proxy.isDown = false;

  assert.equal((await client.runOnce(resource, options, never)).ran, false);
});

test("in an outage, only the newest start of a job waits on, and then runs", { timeout: 60_000 }, async (t) => {
  captureWarnings(t);
  const [proxy, client] = await proxied(t);
  const options = { ...dailyAt(hoursAgo(5)), startedAt: hoursAgo(1), skipOverdue: true };
  const start = (resource, ...calls) =>
    calls.map((more) => outcomeOf(client.runOnce(resource, { ...options, ...more }, () => 0)));
  const ownSignal = () => ({ signal: new AbortController().signal });
  const running = await client.acquire(fresh("running"), options);
  proxy.isDown = true;

  const piled = start(fresh("piled"), {}, {}, { startedAt: hoursAgo(0.5) }, { startedAt: hoursAgo(2) });
  const signalled = start(fresh("signalled"), ...Array.from({ length: 9 }, ownSignal));
  // None of these second calls can stand in for the first.
  const others = [
    { wait: 50 },
    ownSignal(),
    { skipOverdue: false },
    dailyAt(hoursAgo(6)),
    { startedAt: hoursAgo(-0.5) },
  ];
  const spared = others.map((second) => start(fresh("spared"), {}, second)[0]);
  const [beside] = start(running.resource, {});
  const [newest] = piled.splice(2, 1);
  assert.deepEqual(await Promise.all([...piled, signalled.shift()]), Array(4).fill("overdue"));
  await sleep(1_500); // a further round of attempts, in which no other call may end
  proxy.isDown = false;
  await running.finish();

  assert.deepEqual([await newest, await beside], ["ran", "done"]);
  assert.deepEqual((await Promise.all(signalled)).sort(), [...Array(7).fill("done"), "ran"]);
  for (const outcome of await Promise.all(spared)) assert.match(outcome, /^(ran|done)$/);
});

test("without an outage, two calls for one due time both wait, and one takes over", async () => {
  const [resource, options] = [fresh("both"), { ...dailyAt(hoursAgo(5)), startedAt: new Date(), skipOverdue: true }];
  const holder = await gorilla.acquire(resource);
  const works = [fail, () => 0];
  const calls = [1, 2].map(() => outcomeOf(gorilla.runOnce(resource, options, () => works.shift()())));
  while ((await show(resource)).waiters.length < 2) await sleep(20);
  await holder.release();

  assert.deepEqual((await Promise.all(calls)).sort(), ["RangeError", "ran"]);
});

test("the guide's example catches up quietly, but not after its schedule was changed", async (t) => {
  const [, example] = readFileSync(process.env.GUIDE, "utf8").match(/```js\n(import \{ Cron \}.*?)```/s);
  const [job, sent, warnings] = [fresh("mail"), [], captureWarnings(t)];
  const errors = t.mock.method(console, "error", () => {}).mock;
  process.env.GORILLA_ENDPOINTS = node;
  /** Start the program with a daily schedule; return the function that its scheduler would call. */
  const startProgram = async (due) => {
    const settings = JSON.stringify([job, ...Object.values(dailyAt(due))]);
    const lines = example.replace(/^import .*/gm, "").replace(/(?<=\[job, schedule, timeZone\] = ).*/, `${settings};`);
    let scheduled;
    class Cron {
      constructor(_schedule, _options, call) {
        scheduled = () => call(this); // as croner does
      }
    }
    const program = new (async () => {}).constructor(
      "Gorilla",
      "Cron",
      "sendMail",
      lines.replace(/^catchUp/m, "await $&"),
    );
    await program(Gorilla, Cron, (dueAt) => sent.push(dueAt));
    return scheduled;
  };
  const [nine, ten] = [hoursAgo(3), hoursAgo(2)];

  await startProgram(nine);
  assert.equal(sent.length, 0, "a new job has nothing to catch up");
  await gorilla.runOnce(job, { ...dailyAt(nine), startedAt: hoursAgo(27) }, () => 0);
  for (const due of [nine, nine, ten, ten]) {
    await startProgram(due);
    assert.equal(sent.length, 1, "today's mail is caught up, and never sent again");
  }
  // The console is shared, and a call of an earlier test may still report its outage.
  const own = warnings.filter((text) => !text.includes("js/spared/"));
  assert.deepEqual([own, errors.calls], [[], []]);

  await (await startProgram(new Date()))();
  assert.equal(sent.length, 2, "the scheduler's own start runs");
});

/** Return the failure texts of the releases that a proxy has seen. */
const sentTexts = ({ requests }) =>
  requests
    .filter(({ method }) => method === "DELETE")
    .map(({ headers }) => headers["gorilla-failure"] && decodeURIComponent(headers["gorilla-failure"]));
const runsOf = async (resource) => (await gorilla.ask("GET", `/api/v1/jobs/${encodeURIComponent(resource)}`)).body.runs;

test("a failure text is cleaned as in Python, before it is cut", async (t) => {
  const [proxy, client] = await proxied(t);
  const cases = [
    ...JSON.parse(process.env.TEXTS),
    [`${"€".repeat(1_000)}end`, `${"€".repeat(340)}end`],
    [`x://u:${"Z".repeat(2_000)}@h`, "x://u:***@h"],
  ];
  for (const [failure] of cases) await (await client.acquire(fresh("text"), { onceFor: "v1" })).release({ failure });
  const expected = cases.map(([, clean]) => clean);
  assert.deepEqual(sentTexts(proxy), expected);
});

test("a failed run reports the error's type, its message on request, and nothing without a label", async (t) => {
  const [proxy, client] = await proxied(t);
  class QueryError extends Error {}
  const [job, onceFor, failureMessage] = [fresh("why"), "v1", true];
  for (const [options, error] of [
    [{}, new RangeError("secret")],
    [{ onceFor }, new QueryError("secret")],
    [{ onceFor, failureMessage }, Object.create(null)],
    [{ onceFor, failureMessage }, new Error("x".repeat(5_000))],
    [{ onceFor, failureMessage }, new RangeError("no pg://u:secret@db")],
  ]) {
    const failing = client.withLock(job, options, () => Promise.reject(error));
    await assert.rejects(failing, (thrown) => thrown === error);
  }
  const last = "RangeError: no pg://u:***@db";
  assert.deepEqual(sentTexts(proxy), [undefined, "QueryError", "Error", `Error: ${"x".repeat(1_017)}`, last]);
  assert.equal((await runsOf(job))[0].failure, last);
});

test("maxLifetime aborts the work, which keeps its locks until it has stopped, and the run fails", async () => {
  for (const others of [[], [fresh("other")]]) {
    const job = fresh("lifetime");
    let stop;
    const work = (lock) =>
      new Promise((resolve) => {
        stop = () => resolve(assert.equal(lock.signal.aborted, true));
      });
    const running = gorilla.runOnce(others.length ? [job, ...others] : job, "v1", { maxLifetime: 0.3 }, work);
    await assert.rejects(running, { name: "LockLost", message: /maxLifetime of 0.3 s/ });
    await assert.rejects(gorilla.acquire(job, { wait: 0.1 }), { code: "wait_timeout" });
    stop();
    await gorilla.withLock(job, { wait: 20 }, () => 0);
    const [{ outcome, failure }] = await runsOf(job);
    assert.deepEqual([outcome, failure], ["failed", "gorilla: its maxLifetime of 0.3 s has passed."]);
  }
});

test("work that ignores its maxLifetime loses the lock with its lease", async () => {
  const job = fresh("hung");
  const hung = gorilla.runOnce(job, "v1", { timeout: 1, maxLifetime: 0.5 }, () => new Promise(() => undefined));
  assert.equal(await outcomeOf(hung), "LockLost");
  assert.equal(await outcomeOf(gorilla.runOnce(job, "v1", { wait: 20 }, () => 0)), "ran");
});

test("a time that looks like milliseconds warns once, and whole hours never do", async (t) => {
  const warnings = captureWarnings(t);
  for (const timeout of [30, 900, 3_600, 18_000, 86_400, 30_000, 5_000]) {
    await gorilla.withLock(fresh("unit"), { timeout, wait: Infinity }, () => 0);
  }
  assert.deepEqual(warnings, ["gorilla: timeout: 30000 is 8.3 hours, because times are seconds; did you mean 30?"]);
});

test("a pause ends a wait, and runOnce doesn't report it as done", async () => {
  const job = fresh("paused");
  const holder = await gorilla.acquire(job, { onceFor: "v1" });
  const waiting = outcomeOf(gorilla.runOnce(job, "v1", never));
  while (!(await show(job)).waiters.length) await sleep(10);
  await gorilla.ask("PUT", `/api/v1/jobs/${encodeURIComponent(job)}/pause`, { body: () => ({ for: 60 }) });
  assert.equal(await waiting, "job_paused");
  await holder.finish();
  assert.equal(await outcomeOf(gorilla.runOnce(job, "v1", never)), "job_paused");
});
