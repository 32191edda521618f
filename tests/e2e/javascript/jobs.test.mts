// The package as a TypeScript program uses it, against real nodes. NODES: their URLs.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import test from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import * as everything from "gorilla-lock";
import { Gorilla, type Lock, LockLost, Refused } from "gorilla-lock";

type Progress = { last: number };

const gorilla = new Gorilla(process.env.NODES?.split(",") ?? [], { token: process.env.GORILLA_TOKEN });
const fresh = (name: string) => `ts/${name}/${randomUUID()}`;
const pathOf = (resource: string) => `/api/v1/locks/${encodeURIComponent(resource)}`;
const force = (resource: string) => gorilla.ask("DELETE", `${pathOf(resource)}?reason=test`);
const show = async (resource: string) =>
  (await gorilla.ask<{ held: boolean; waiters: unknown[] }>("GET", pathOf(resource))).body;
const checkpointOf = (resource: string) => gorilla.withLock(resource, (lock) => lock.checkpoint);

async function untilWaiting(resource: string, count: number) {
  while ((await show(resource)).waiters.length < count) await sleep(20);
}

test("the types name what is there", async () => {
  const exported: Record<keyof typeof everything, 0> = {
    Gorilla: 0,
    GorillaError: 0,
    Lock: 0,
    LockLost: 0,
    OutcomeUnknown: 0,
    Refused: 0,
    Unavailable: 0,
  };
  const calls: Record<keyof Gorilla, 0> = {
    acquire: 0,
    acquireAny: 0,
    ask: 0,
    runOnce: 0,
    withAnyLock: 0,
    withLock: 0,
  };
  const ofLock: Record<keyof Lock, 0> = {
    checkpoint: 0,
    checkpointIsCurrent: 0,
    checkpointSavedAt: 0,
    checkpointSavedBy: 0,
    dueAt: 0,
    fencingToken: 0,
    fencingTokens: 0,
    finish: 0,
    isReleased: 0,
    label: 0,
    lost: 0,
    onceFor: 0,
    owner: 0,
    release: 0,
    remaining: 0,
    resource: 0,
    resources: 0,
    saveCheckpoint: 0,
    signal: 0,
  };
  const members = (one: object) =>
    [...Object.keys(one), ...Object.getOwnPropertyNames(Object.getPrototypeOf(one))]
      .filter((name) => name !== "constructor")
      .sort();

  assert.deepEqual(Object.keys(everything), Object.keys(exported));
  assert.deepEqual(members(gorilla), Object.keys(calls));
  assert.deepEqual(await gorilla.withLock(fresh("members"), {}, members), Object.keys(ofLock));
  // @ts-expect-error: one name is no list
  await assert.rejects(gorilla.acquireAny("gpu/0"), /resources: must be an array/);
});

test("the next holder has the last checkpoint, and one that lost the lock saves none", async () => {
  const resource = fresh("checkpoint");
  const first = await gorilla.acquire<Progress>(resource);
  assert.equal(first.checkpoint, undefined);
  await Promise.all([1, 2, 3].map((last) => first.saveCheckpoint({ last })));
  const waiting = gorilla.acquire<Progress>(resource, { wait: 60 });
  await untilWaiting(resource, 1);
  await force(resource);

  const second = await waiting;
  assert.deepEqual([second.checkpoint?.last, second.checkpointSavedBy], [3, first.owner]);
  await assert.rejects(first.saveCheckpoint({ last: 0 }), LockLost);
  assert(first.signal.aborted);
  await second.finish({ checkpoint: { last: 4 } });
  assert.deepEqual(await checkpointOf(resource), { last: 4 });
  await gorilla.withLock(resource, {}, (lock) => lock.saveCheckpoint(null));
  assert.equal(await checkpointOf(resource), undefined);
});

test("a save that an extension overtakes is repeated with the new token", async (t) => {
  const resource = fresh("overtaken");
  const lock = await gorilla.acquire<Progress>(resource, { timeout: 6 });
  const ask = gorilla.ask.bind(gorilla);
  const saves: string[] = [];
  let extended = () => {};
  const extension = new Promise<void>((resolve) => {
    extended = resolve;
  });
  t.mock.method(gorilla, "ask", async (...[method, path, options]: Parameters<typeof ask>) => {
    if (!path.endsWith("/checkpoint")) return ask(method, path, options).finally(extended);
    saves.push(path);
    await extension;
    return ask(method, path, options);
  });

  await lock.saveCheckpoint({ last: 1 });

  assert(new Set(saves).size > 1);
  assert(await lock.release());
  assert.deepEqual(await checkpointOf(resource), { last: 1 });
});

test("a program that takes over its owner's hold can save", async () => {
  const resource = fresh("restarted");
  const options = { owner: "worker", reuse: true };
  const before = await gorilla.acquire<Progress>(resource, options);
  for (const last of [1, 2]) await before.saveCheckpoint({ last });
  await sleep(5);

  const after = await gorilla.acquire<Progress>(resource, options);
  await after.saveCheckpoint({ last: 3 });

  await Promise.all([before.release(), after.release()]);
  assert.deepEqual(await checkpointOf(resource), { last: 3 });
});

test("a checkpoint that is too large is refused, and leaves no lock behind", async () => {
  const resource = fresh("large");
  const lock = await gorilla.acquire(resource);
  await assert.rejects(lock.saveCheckpoint("x".repeat(5000)), Refused);
  await assert.rejects(lock.saveCheckpoint(undefined), TypeError);
  await assert.rejects(lock.finish({ checkpoint: "x".repeat(5000) }), Refused);
  assert.equal((await show(resource)).held, false);
});

test("work for a label is repeated until it has succeeded, and then no more", async () => {
  const resource = fresh("once");
  const owners: string[] = [];
  const work = async (lock: Lock) => {
    owners.push(lock.owner);
    if (owners.length === 1) throw new RangeError("it fails");
    if (owners.length === 2) await force(resource);
    return "made";
  };

  const ends = await Promise.all(
    Array.from({ length: 5 }, () =>
      gorilla.runOnce(resource, "2025-05-04", {}, work).then(
        (result) => (result.ran ? result.value : `by ${result.done.owner}`),
        (error: Error) => error.name,
      ),
    ),
  );

  assert.deepEqual(ends.sort(), ["LockLost", "RangeError", `by ${owners[2]}`, `by ${owners[2]}`, "made"]);
  assert.equal((await gorilla.runOnce(resource, "2025-05-05", {}, work)).ran, true);
});

test("a lock knows its due time or label, and whether the checkpoint was saved for that", async () => {
  const resource = fresh("scheduled");
  const options = { schedule: "0 22 * * *", timeZone: "Asia/Tokyo", startedAt: new Date("2025-05-04T14:00:00Z") };
  const lock = await gorilla.acquire<Progress>([resource, fresh("db")], { ...options, grace: 60 });
  assert.deepEqual([lock.dueAt, lock.label], [new Date("2025-05-04T13:00:00Z"), "2025-05-04T22:00 [0 22 * * *]"]);
  const path = `/api/v1/jobs/${encodeURIComponent(resource)}`;
  assert.equal((await gorilla.ask<{ schedules: { grace: number }[] }>("GET", path)).body.schedules[0].grace, 60);
  const seen = [lock.checkpointIsCurrent];
  for (const checkpoint of [{ last: 1 }, null, { last: 2 }]) {
    await lock.saveCheckpoint(checkpoint);
    seen.push(lock.checkpointIsCurrent);
  }
  assert.deepEqual(seen, [false, true, false, true]);
  await lock.release();

  const describe = (one: Lock) => [one.label, one.dueAt, one.checkpointIsCurrent];
  const resumed = await gorilla.runOnce(resource, options, describe);
  assert.deepEqual(resumed, { ran: true, value: [lock.label, lock.dueAt, true] });
  await assert.rejects(gorilla.withLock(resource, options, describe), { code: "already_done" });
  assert.deepEqual(await gorilla.withLock(resource, { onceFor: "v42" }, describe), ["v42", undefined, false]);
  assert.deepEqual(await gorilla.withLock(resource, describe), [undefined, undefined, false]);
  // @ts-expect-error: options in the place of the label must have a schedule
  await assert.rejects(gorilla.runOnce(resource, { wait: 1 }, describe), /label: must be/);
});

test("of several locks, each goes to one at a time, and all are used", async () => {
  const devices = [fresh("gpu"), fresh("gpu")];
  const held = [await gorilla.acquireAny(devices), await gorilla.acquireAny(devices)];
  assert.deepEqual(
    held.map((lock) => lock.resource),
    devices,
  );
  await assert.rejects(gorilla.acquireAny(devices), { code: "lock_held" });
  const waiting = gorilla.withAnyLock(devices, { wait: 60 }, (lock) => lock.resource);
  await untilWaiting(devices[0], 1);

  await held[1].release();

  assert.equal(await waiting, devices[1]);
  await held[0].release();
});
