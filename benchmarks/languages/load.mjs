// The JavaScript program; running.py has its protocol. LIBRARY is etcd, etcd-lock, or the path of a gorilla.mjs.
//
//   node load.mjs LIBRARY CALLERS LOCK WAIT PORT...
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { setImmediate } from "node:timers/promises";
import { promisify } from "node:util";

const [library, count, lock, wait, ...ports] = process.argv.slice(2);
const isContended = !lock.includes("#");
// Outlasts a row, so that the leases for etcd's Lock call cost no renewals.
const LEASE_S = 3600;
let lastLeaseId = 0;

async function connectToGorilla(port) {
  const gorilla = new (await import(library)).Gorilla(`http://127.0.0.1:${port}`);
  const options = Number(wait) ? { wait: Number(wait) } : {};
  return (name, work) => gorilla.withLock(name, options, work);
}

function connectToEtcd(port) {
  const { Etcd3 } = createRequire(import.meta.url)("etcd3");
  const client = new Etcd3({ hosts: `127.0.0.1:${port}` });
  if (!isContended) return (name, work) => client.lock(name).do(work);
  // This client's lock can't wait. Its election queues as etcd's own Mutex does.
  return async (name, work) => {
    const campaign = await client.election(name).campaign("").wait();
    await work();
    await campaign.resign();
  };
}

function encodeVarint(number) {
  return number < 128 ? [number] : [(number & 127) | 128, ...encodeVarint(number >> 7)];
}

// Returns a protobuf message whose fields, numbers or strings, are numbered from 1.
function encodeMessage(...fields) {
  const bytes = [];
  for (const [index, value] of fields.entries()) {
    const tag = (index + 1) << 3;
    if (typeof value === "number") bytes.push(tag, ...encodeVarint(value));
    else bytes.push(tag | 2, ...encodeVarint(Buffer.byteLength(value)), ...Buffer.from(value));
  }
  return Buffer.from(bytes);
}

// Uses the Lock and Unlock calls of etcd's servers, for which etcd3 has no methods.
function connectToLockCalls(port) {
  const grpc = createRequire(import.meta.url)("@grpc/grpc-js");
  const client = new grpc.Client(`127.0.0.1:${port}`, grpc.credentials.createInsecure());
  const request = promisify(client.makeUnaryRequest).bind(client);
  const keepBytes = (bytes) => bytes;
  const call = (method, ...fields) => request(method, keepBytes, keepBytes, encodeMessage(...fields));
  // Each caller has its own lock, and keeps one lease for all its cycles.
  const leases = new Map();
  return async (name, work) => {
    if (!leases.has(name)) {
      leases.set(name, ++lastLeaseId);
      await call("/etcdserverpb.Lease/LeaseGrant", LEASE_S, leases.get(name));
    }
    const key = `${name}/${leases.get(name).toString(16)}`;
    const granted = await call("/v3lockpb.Lock/Lock", name, leases.get(name));
    if (!granted.includes(key)) throw new Error("the lock was granted under another key");
    await work();
    await call("/v3lockpb.Lock/Unlock", key);
  };
}

async function run(clients, seconds, isExclusive) {
  const report = { cycles: [], failures: 0, failure: "", overlaps: 0 };
  let holders = 0;
  async function work() {
    if (!isExclusive) return;
    if (++holders > 1) report.overlaps++;
    await setImmediate();
    holders--;
  }
  const [usedBefore, start] = [process.cpuUsage(), performance.now()];
  const elapsed = () => (performance.now() - start) / 1000;
  async function call(_, number) {
    const [hold, name] = [clients[number % clients.length], lock.replace("#", number)];
    for (let began = elapsed(); began < seconds; began = elapsed()) {
      try {
        await hold(name, work);
        report.cycles.push([began, elapsed()]);
      } catch (error) {
        report.failures++;
        report.failure = String(error);
      }
    }
  }
  await Promise.all(Array.from({ length: Number(count) }, call));
  const { user, system } = process.cpuUsage(usedBefore);
  return { ...report, processor_s: (user + system) / 1e6 };
}

const connect = { etcd: connectToEtcd, "etcd-lock": connectToLockCalls }[library] ?? connectToGorilla;
const clients = await Promise.all(ports.map(connect));
for await (const line of createInterface({ input: process.stdin })) {
  const [seconds, check] = line.split(" ");
  console.log(JSON.stringify(await run(clients, Number(seconds), check === "exclusive")));
}
process.exit();
