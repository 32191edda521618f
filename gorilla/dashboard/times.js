// @ts-check
// Times and lengths of time, in and out. People see and type their own time zone; addresses and the API have UTC.

const MINUTE_MS = 60000;
const DAY_MS = 1440 * MINUTE_MS;
const SKEW_MS_MIN = 3000;
const ZONE_KEPT_AS = "gorilla-zone";
const clocks = { skewMs: 0, isUtc: stored(ZONE_KEPT_AS) === "UTC" };

/** The time by the node's clock. */
const now = () => Date.now() + clocks.skewMs;

/** @param {Response} answer */
function noteTime(answer) {
  const difference = Date.parse(answer.headers.get("Date") ?? "") + 500 - Date.now();
  if (!Number.isNaN(difference)) clocks.skewMs = Math.abs(difference) < SKEW_MS_MIN ? 0 : difference;
}

/** @param {string | number} time A timestamp of the API, or milliseconds since 1970. */
const instant = (time) => (typeof time === "number" ? time : Date.parse(`${time}Z`));

/** @param {number} ms */
const utcStamp = (ms) => `${new Date(ms).toISOString().slice(0, 19)}Z`;

/** @param {number} ms */
const offsetMs = (ms) => (clocks.isUtc ? 0 : -new Date(ms).getTimezoneOffset() * MINUTE_MS);

/** As "2026-05-04 03:12:00", in the zone that is shown.
 * @param {number} ms */
const written = (ms) =>
  utcStamp(ms + offsetMs(ms))
    .slice(0, 19)
    .replace("T", " ");

/** @param {number} ms */
function offsetName(ms) {
  const minutes = Math.abs(offsetMs(ms)) / MINUTE_MS;
  const rest = minutes % 60 ? `:${String(minutes % 60).padStart(2, "0")}` : "";
  return minutes ? `UTC${offsetMs(ms) > 0 ? "+" : "-"}${Math.floor(minutes / 60)}${rest}` : "UTC";
}

function zoneName() {
  const name = clocks.isUtc ? "UTC" : Intl.DateTimeFormat().resolvedOptions().timeZone;
  return name ? name.replace(/^Etc\/UTC$/, "UTC").replace(/_/g, " ") : offsetName(now());
}

function showZone() {
  const isUtc = zoneName() === "UTC";
  update(byId("zone"), isUtc ? "Times are in UTC." : `Times are in ${zoneName()} (${offsetName(now())}).`);
  update(byId("other-zone"), clocks.isUtc ? "Show my time" : "Show UTC");
  byId("other-zone").hidden = isUtc && !clocks.isUtc;
}

function switchZone() {
  clocks.isUtc = !clocks.isUtc;
  stored(ZONE_KEPT_AS, clocks.isUtc ? "UTC" : "");
  showZone();
}

/** A time, with as much of its day as is needed. Its tooltip has UTC.
 * @type {(time: string | number, withSeconds?: boolean) => HTMLElement} */
function clock(time, withSeconds = false) {
  const ms = instant(time);
  const [day, hour] = written(ms).split(" ");
  const daysAgo = (Date.parse(written(now()).slice(0, 10)) - Date.parse(day)) / DAY_MS;
  const weekday = ["Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"][new Date(day).getUTCDay()];
  const text = `${daysAgo > 0 && daysAgo < 7 ? weekday : daysAgo ? day : ""} ${hour.slice(0, withSeconds ? 8 : 5)}`;
  const title = utcStamp(ms).replace("T", " ").replace("Z", " UTC");
  return Object.assign(element("time", "", withWholeDates(text.trim())), { dateTime: utcStamp(ms), title });
}

/** A sentence of the node, with its times in the zone that is shown.
 * @param {string} text */
const withClocks = (text) =>
  text.split(/(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d) UTC/).map((piece, at) => (at % 2 ? clock(piece) : piece));

/** @param {number} seconds */
function duration(seconds) {
  const whole = Math.max(0, Math.floor(seconds));
  const minutes = Math.floor(whole / 60);
  const hours = Math.floor(minutes / 60);
  if (!minutes) return `${whole} s`;
  if (minutes < 3) return `${minutes} min${whole % 60 ? ` ${whole % 60} s` : ""}`;
  if (!hours) return `${minutes} min`;
  if (hours < 48) return `${hours} h${minutes % 60 ? ` ${minutes % 60} min` : ""}`;
  return `${Math.floor(hours / 24)} days`;
}

/** As "4 to 5 min".
 * @type {(shortest: number, longest: number) => string} */
function range(shortest, longest) {
  if (longest < 1) return "less than 1 s";
  const [from, to] = [duration(shortest), duration(longest)];
  const [number, ...unit] = from.split(" ");
  if (from === to) return to;
  return `${to.replace(/^\d+ /, "") === unit.join(" ") && unit.length === 1 ? number : from} to ${to}`;
}

/** @param {HTMLElement} made */
function countIn(made) {
  const { since, until } = made.dataset;
  const text = duration((since ? now() - Number(since) : Number(until) - now()) / 1000);
  if (made.textContent !== text) made.textContent = text;
  return made;
}

/** A length of time that the browser counts by itself.
 * @type {(which: "since" | "until", ms: number) => HTMLElement} */
function counting(which, ms) {
  const made = element("span", "time");
  made.dataset[which] = String(ms);
  return countIn(made);
}

/** @param {string | number} time */
const age = (time) => counting("since", instant(time));

/** @param {number} seconds From when the node said so: a view is painted more often than it is asked for. */
const left = (seconds) => counting("until", Math.round(shown.seenAt / 1000 + seconds) * 1000);

function countOn() {
  for (const made of document.querySelectorAll("[data-since], [data-until]"))
    countIn(/** @type {HTMLElement} */ (made));
}

/** Hours east of UTC, by the abbreviations that have one common meaning. */
// biome-ignore format: a table
const ZONES = new Map(Object.entries({
  z: 0, utc: 0, gmt: 0, wet: 0, west: 1, bst: 1, cet: 1, cest: 2, eet: 2, eest: 3, msk: 3, sgt: 8, hkt: 8, jst: 9,
  kst: 9, aest: 10, aedt: 11, nzst: 12, nzdt: 13, est: -5, edt: -4, cdt: -5, mst: -7, mdt: -6, pst: -8, pdt: -7,
}));

const TYPED_TIME =
  /^(?:(\d{4}-\d\d-\d\d|today|yesterday)[t, ]+)?(\d?\d)[:.]?(\d\d)(?:[:.](\d\d)(?:[.,]\d+)?)? ?(?:([ap])m\b)? ?(.*)$/;

/** Minutes east of UTC; NaN if the zone is not known.
 * @param {string} zone */
function zoneMinutes(zone) {
  const [, sign, hours, minutes] = /^(?:utc|gmt)?([+-])([01]?\d)(?::?([0-5]\d))?$/.exec(zone) ?? [];
  if (!sign) return (ZONES.get(zone) ?? Number.NaN) * 60;
  return Number(`${sign}1`) * (Number(hours) * 60 + Number(minutes ?? 0));
}

/** Reads a time as milliseconds since 1970; null if it is none. Without a day, it is the latest that has been.
 * @type {(text: string, isUtc: boolean) => number | null} `isUtc`: a time without a zone is not this device's. */
function readTime(text, isUtc) {
  const [, day, hour, minute, second, half, zone] =
    TYPED_TIME.exec(text.trim().toLowerCase().replace(/\s+/g, " ")) ?? [];
  if (!hour || (half && Number(hour) > 12)) return null;
  const hours = half ? (Number(hour) % 12) + (half === "p" ? 12 : 0) : Number(hour);
  const eastMs = zone ? zoneMinutes(zone) * MINUTE_MS : isUtc ? 0 : null;
  if (Number.isNaN(eastMs) || hours > 23) return null;
  const today = now() + (eastMs ?? -new Date(now()).getTimezoneOffset() * MINUTE_MS);
  /** @param {number} dayMs */
  function on(dayMs) {
    const stamp = `${utcStamp(dayMs).slice(0, 11)}${String(hours).padStart(2, "0")}:${minute}:${second ?? "00"}`;
    return eastMs === null ? Date.parse(stamp) : Date.parse(`${stamp}Z`) - eastMs;
  }
  const isDate = /^\d/.test(day ?? "");
  // Browsers take 30 February for a day in March.
  if (isDate && new Date(day).toJSON()?.slice(0, 10) !== day) return null;
  const isBefore = day === "yesterday" || (!day && on(today) > now());
  const ms = on(isDate ? Date.parse(day) : today - (isBefore ? DAY_MS : 0));
  return Number.isNaN(ms) ? null : ms;
}
