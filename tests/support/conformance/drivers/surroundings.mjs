// The resolver and the thread pool of the JavaScript driver, as its `surround` command sets them.
import { execFileSync } from "node:child_process";
import dns from "node:dns";
import fs from "node:fs";
import { syncBuiltinESMExports } from "node:module";

const POOL_THREADS = Number(process.env.UV_THREADPOOL_SIZE ?? 4);

let state;
let endTrouble = () => {};
let troubleEnded;

export function surround(command) {
  endTrouble();
  state = command;
  troubleEnded = new Promise((resolve) => {
    endTrouble = resolve;
  });
  dns.lookup = lookup;
  syncBuiltinESMExports();
  if (state.trouble === "busy pool") troubleEnded.then(fillPool());
}

/** Block each thread in a read of a named pipe, and return the function that frees them. */
function fillPool() {
  const path = `pipe-${process.pid}`;
  execFileSync("mkfifo", [path]);
  const pipe = fs.openSync(path, "r+");
  fs.unlinkSync(path);
  for (let thread = 0; thread < POOL_THREADS; thread++) fs.read(pipe, Buffer.alloc(1), () => {});
  return () => fs.writeSync(pipe, Buffer.alloc(POOL_THREADS));
}

/** Resolve the one name here, and ask no name server about any other. */
async function lookup(hostname, { all }, respond) {
  await fs.promises.access("."); // a real lookup needs a thread of the pool too
  if (state.trouble === "hanging DNS") await troubleEnded;
  if (hostname !== state.name || state.trouble === "failing DNS") {
    const code = hostname === state.name ? "EAI_AGAIN" : "ENOTFOUND";
    respond(Object.assign(new Error(`getaddrinfo ${code} ${hostname}`), { code, syscall: "getaddrinfo" }));
  } else if (all) {
    const found = state.addresses.map((address) => ({ address, family: 4 }));
    respond(null, found);
  } else respond(null, state.addresses[0], 4);
}
