// The JavaScript program; running.py has its protocol. LIBRARY is etcd3, or the path of a gorilla.mjs.
//
//   node load.mjs LIBRARY CALLERS LOCK PORT...
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { setImmediate } from "node:timers/promises";

const [library, count, lock, ...ports] = process.argv.slice(2);
const isContended = !lock.includes("#");

async function connectToGorilla(port) {
  const gorilla = new (await import(library)).Gorilla(`http://127.0.0.1:${port}`);
  const options = isContended ? { wait: 60 } : {};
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

const clients = await Promise.all(ports.map(library === "etcd3" ? connectToEtcd : connectToGorilla));
for await (const line of createInterface({ input: process.stdin })) {
  const [seconds, check] = line.split(" ");
  console.log(JSON.stringify(await run(clients, Number(seconds), check === "exclusive")));
}
process.exit();
