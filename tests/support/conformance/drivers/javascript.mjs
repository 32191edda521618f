// The driver of the JavaScript client. Its argument is the path of gorilla.mjs.
import { writeSync } from "node:fs";
import { createInterface } from "node:readline";
import { pathToFileURL } from "node:url";
import { surround } from "./surroundings.mjs";

const { Gorilla } = await import(pathToFileURL(process.argv[2]));

const SAMPLE_MS = 1000;
const NOT_JSON = {
  nan: Number.NaN,
  infinity: { best: [Number.POSITIVE_INFINITY] },
  set: new Set([1, 2]),
  date: new Date("never"),
};

class WorkError extends Error {
  name = "WorkError";
}

class AlreadyDone extends Error {
  name = "AlreadyDone";
}

const now = () => Number(process.hrtime.bigint()) / 1e9;
const block = (seconds) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, seconds * 1000);
const defined = (object) =>
  Object.fromEntries(Object.entries(object).filter(([, value]) => value != null));

class Program {
  #commands = [];
  #wake = () => {};
  #timers = [];
  #sessions = new Map(); // by owner

  constructor({ program, endpoint, token, slice, shares }) {
    this.name = program;
    this.gorilla = programs.get(shares)?.gorilla ?? new Gorilla(endpoint, defined({ token, slice }));
    this.report("opened", { pid: process.pid });
  }

  report(event, fields, at = now()) {
    writeSync(1, `${JSON.stringify({ program: this.name, event, at, ...fields })}\n`);
  }

  sample(lock, event = "sample", fields = {}) {
    const at = now();
    this.report(event, { remaining: lock.remaining(), ...fields }, at);
  }

  async reporting(event, action) {
    try {
      await action();
      this.report(event, { error: null });
    } catch (error) {
      this.report(event, { error: error.name, message: `${error.message}`.slice(0, 1000) });
    }
  }

  handle(command) {
    if (command.do === "hold") this.reporting("ended", () => this.hold(command));
    else if (command.do === "interrupt") this.aborting.abort();
    else if (command.do === "close") this.close();
    else if (command.do === "surround") this.reporting("surrounded", () => surround(command));
    else this.#commands.push(command);
    this.#wake();
  }

  close() {
    this.#timers.forEach(clearInterval);
    this.#commands.push({ do: "end", block: 0, fail: true });
    this.aborting?.abort();
    this.report("closed", { error: null });
  }

  async hold(command) {
    const { resources, take, label, session, timeout, wait, mode, limit, owner, reuse, reason } = command;
    const { schedule, time_zone: timeZone, started_at: start, skip_overdue: skipOverdue, attempts } = command;
    const startedAt = start && new Date(start);
    Object.assign(process.env, command.environment);
    this.#commands = [];
    this.aborting = new AbortController();
    const job = { schedule, timeZone, startedAt, skipOverdue, attempts };
    const options = defined({ timeout, wait, mode, limit, owner, reuse, reason, ...job });
    if (session) {
      options.owner ??= this.name;
      options.timeout ??= session;
      if (!command.keep_session || !this.#sessions.has(options.owner)) {
        this.#sessions.set(options.owner, await this.openSession(options.owner, session));
      }
      options.session = this.#sessions.get(options.owner);
    }
    const work = (lock) => this.work(lock);
    const rest = Object.keys(options).length
      ? [{ ...options, signal: this.aborting.signal }, work]
      : [work];
    const names = take === "one" ? resources[0] : resources;
    if (label || schedule) {
      const { ran } = await this.gorilla.runOnce(names, ...(label ? [label] : []), ...rest);
      if (!ran) throw new AlreadyDone();
    } else if (take === "any") await this.gorilla.withAnyLock(names, ...rest);
    else await this.gorilla.withLock(names, ...rest);
  }

  /** The client has no session object: a program opens its session, and keeps it alive. */
  async openSession(owner, ttl) {
    const body = () => ({ owner, ttl });
    const { id } = (await this.gorilla.ask("POST", "/api/v1/sessions", { body })).body;
    const keepAlive = () =>
      this.gorilla.ask("PUT", `/api/v1/sessions/${id}`).catch(() => clearInterval(timer));
    const timer = setInterval(keepAlive, (ttl * 1000) / 3);
    this.#timers.push(timer);
    this.report("session", { id });
    return id;
  }

  async next() {
    if (!this.#commands.length) {
      await new Promise((resolve) => {
        this.#wake = resolve;
        setTimeout(resolve, SAMPLE_MS);
      });
    }
    return this.#commands.shift() ?? { do: "sample" };
  }

  async work(lock) {
    this.sample(lock, "started", {
      checkpoint: lock.checkpoint ?? null,
      checkpoint_is_current: lock.checkpointIsCurrent ?? false,
      label: lock.label ?? null,
      due_at: lock.dueAt ? lock.dueAt / 1000 : null,
    });
    for (;;) {
      const command = await this.next();
      if (command.do === "sample") this.sample(lock);
      if (command.do === "save") {
        const value = command.not_json ? NOT_JSON[command.not_json] : command.value;
        await this.reporting("saved", () => lock.saveCheckpoint(value));
      }
      if (command.do === "release") {
        this.report("releasing");
        await this.reporting("released", async () => {
          if (lock.onceFor !== undefined) await lock.finish();
          else if (!(await lock.release())) throw new Error("release() returned false");
        });
      }
      if (command.do === "stop") {
        this.aborting.abort();
        this.report("stopping");
      }
      if (command.do === "end") {
        block(command.block);
        this.sample(lock);
        this.report("finished", { failed: command.fail });
        if (command.fail) throw new WorkError();
        this.aborting.signal.throwIfAborted();
        return;
      }
    }
  }
}

const programs = new Map();

function dispatch(command) {
  if (command.do === "open") programs.set(command.program, new Program(command));
  else programs.get(command.program).handle(command);
}

for await (const line of createInterface({ input: process.stdin })) {
  const parsed = JSON.parse(line);
  const commands = parsed.together ?? [parsed];
  const extension = commands.find((command) => command.do === "extend");
  if (extension) {
    // The client has no call to extend, so the other commands run in one turn with its timer.
    const turn = new Promise((resolve) => setTimeout(resolve));
    block(extension.due_in);
    await turn;
  }
  commands.forEach(dispatch);
}
process.exit(0);
