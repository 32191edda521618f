// One stream of events for all tabs of a browser that show the same caller's locks. The tab that has
// the lease reads it and tells the others. A hidden tab does not read it.
const TYPES = "acquired,released,expired,forced,queued,left,release_requested,gap_lifted,member";
const LEASE_MS = 4000, RETRY_MS = 3000, BUSY_EVENTS_MAX = 100, BUSY_MS = 60000;
const pace = { redrawMs: 2000, calmMs: 5000 };
const tab = Math.random().toString(36).slice(2), channel = openChannel();
const stream = { reading: null, isOpen: false, restUntil: 0, events: 0, isOthers: false };

// A browser that blocks cookies may refuse this, too.
function openChannel() {
  try { return new BroadcastChannel("gorilla"); } catch { return null; }
}

const leaseName = () => "gorilla-stream " + (caller.known.identity || "");

// Without a place that the tabs share, each has a stream of its own.
function leaseOf(change) {
  if (!channel) return {};
  try {
    if (change) localStorage.setItem(leaseName(), JSON.stringify(change));
    return JSON.parse(localStorage.getItem(leaseName())) || {};
  } catch { return {}; }
}

function stopReading() {
  if (stream.reading) stream.reading.abort();
  Object.assign(stream, { reading: null, isOpen: false });
}

function leaveStream() {
  if (stream.reading && leaseOf().tab === tab) leaseOf({});
  stopReading();
}

// Called every second while the tab is shown.
function keepStream() {
  const lease = leaseOf(), isOthers = lease.tab !== tab && lease.until > Date.now();
  stream.isOthers = isOthers && lease.isOpen;
  if (isOthers) return stopReading();
  leaseOf({ tab, until: Date.now() + LEASE_MS, isOpen: stream.isOpen });
  stream.events = Math.max(0, stream.events - BUSY_EVENTS_MAX / 4);
  if (!stream.reading && Date.now() >= stream.restUntil) readStream();
}

const isLive = () => stream.isOpen || stream.isOthers;

async function readStream() {
  const reading = stream.reading = new AbortController();
  let restMs = RETRY_MS;
  try {
    const answer = await fetch("api/v1/events?types=" + TYPES, { headers: authorization(), signal: reading.signal, cache: "no-store" });
    if (!answer.ok) throw new Error("HTTP " + answer.status);
    stream.isOpen = true;
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let text = "", part = await reader.read(); !part.done; part = await reader.read()) {
      text = takeEvents(text + part.value);
      // Where so much happens, asking every two seconds is cheaper for everybody.
      if (stream.events > BUSY_EVENTS_MAX) { restMs = BUSY_MS; break; }
    }
  } catch { /* The node stops, can't be reached, or has no room for streams: the page asks instead. */ }
  if (stream.reading !== reading) return;
  stopReading();
  stream.restUntil = Date.now() + restMs;
  redrawSoon();
}

// Returns what is left of an event that has not arrived completely.
function takeEvents(text) {
  const frames = text.split("\n\n"), rest = frames.pop(), changed = [];
  for (const frame of frames) {
    const [, type, data] = /^event: (\w+)\ndata: (.*)$/m.exec(frame) || [];
    if (!data || type === "position") continue;
    stream.events += 1;
    changed.push(JSON.parse(data).resource || "");
  }
  if (changed.length) {
    channel?.postMessage({ lease: leaseName(), changed });
    noteChanges(changed);
  }
  return rest;
}

// Redraws if what is shown has changed. The name of a lock, or "": the members.
function noteChanges(changed) {
  const { view, name } = place();
  if (view === "lock" ? changed.includes(name) : view === "cluster" ? changed.includes("") : view === "" || view === "find") redrawSoon();
}

channel?.addEventListener("message", ({ data }) => { if (data.lease === leaseName() && !document.hidden) noteChanges(data.changed); });
addEventListener("pagehide", leaveStream);
