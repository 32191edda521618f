// Who looks at the page. A token stays in this tab, and goes nowhere but into the headers of
// requests to this node.
const KEPT_AS = "gorilla-token", KNOWN_MS = 10000, PREFIXES_MAX = 5;
const ANYBODY = { mode: "open", identity: null, grants: [] };
const caller = { token: keptToken(), known: ANYBODY, askAfter: 0, refusal: "" };

// A browser may refuse to keep anything: then the token is gone when the page is loaded again.
function keptToken() {
  try { return sessionStorage.getItem(KEPT_AS) || ""; } catch { return ""; }
}

function useToken(token) {
  leaveStream();
  Object.assign(caller, { token, known: ANYBODY, askAfter: 0 });
  try {
    if (token) sessionStorage.setItem(KEPT_AS, token);
    else sessionStorage.removeItem(KEPT_AS);
  } catch { /* see above */ }
}

const authorization = () => caller.token ? { Authorization: "Bearer " + caller.token } : {};

// Asks who the caller is, unless that is known. A node that can't say it now still shows what it can.
async function recognise() {
  if (Date.now() < caller.askAfter) return;
  try {
    caller.known = await ask("api/v1/access");
  } catch (failure) {
    if (!failure.code || failure.status === 401) throw failure;
    if (failure.status !== 404) return;
    caller.known = ANYBODY; // the node is of an earlier release
  }
  // Without a token, the answer changes only with the mode, which the cluster's description tells.
  caller.askAfter = caller.token ? Date.now() + KNOWN_MS : Infinity;
  showCaller();
}

function noteMode(mode) {
  if (mode && caller.known.mode !== mode) caller.askAfter = 0;
}

// The beginnings of the names of the locks that the caller may see; null: it may see all.
function seenPrefixes() {
  const { mode, grants } = caller.known;
  const prefixes = [...new Set(grants.flatMap((grant) => grant.prefixes))].sort();
  if (mode !== "enforce" || prefixes.includes("")) return null;
  return prefixes.filter((prefix) => !prefixes.some((other) => other !== prefix && prefix.startsWith(other)));
}

function limitsOfSight(identity, prefixes) {
  const named = prefixes.slice(0, PREFIXES_MAX).map(readable), others = prefixes.length - named.length;
  if (others) named.push(count(others, "other prefix", "other prefixes"));
  return "Only locks that begin with " + named.join(" or ") + " are shown: " + readable(identity) + " does not have the \u201clook\u201d permission for others.";
}

// Whether the caller has a right to a lock, as far as that is checked.
function may(right, resource) {
  const { mode, grants } = caller.known;
  return mode !== "enforce" || grants.some((grant) => grant.may.includes(right) && grant.prefixes.some((prefix) => resource.startsWith(prefix)));
}

function showCaller() {
  const { mode, identity } = caller.known, seen = seenPrefixes(), isOptional = mode === "warn" && !caller.token;
  byId("caller").textContent = readable(identity || "");
  byId("leave").hidden = !caller.token;
  byId("enter").hidden = !isOptional;
  byId("seen").textContent = seen ? limitsOfSight(identity, seen) : "";
  byId("live").hidden = Boolean(seen) && !seen.length;
  if (isOptional && caller.refusal) return askForToken();
  caller.refusal = "";
  byId("entrance").hidden = true;
}

// The answer to a request was 401. Returns after how long to try again; null: with the next token.
function refuse(message) {
  if (caller.token) {
    // It may work without: then this cluster has stopped asking for tokens.
    caller.refusal = message;
    useToken("");
    return 0;
  }
  forgetAll();
  askForToken();
  return null;
}

function askForToken() {
  byId("refusal").textContent = caller.refusal;
  byId("unencrypted").hidden = isSecureContext;
  byId("entrance").hidden = false;
  byId("token").focus();
}

// What one caller saw is not for the next one.
function forgetAll() {
  for (const id of ["where", "caller", "seen"]) byId(id).textContent = "";
  for (const id of ["banner", "health", "done", "view", "act"]) byId(id).replaceChildren();
  for (const id of ["leave", "enter", "live"]) byId(id).hidden = true;
  byId("search").reset();
  byId("act").close();
  forgetShown();
}

function signIn(event) {
  event.preventDefault();
  const token = byId("token").value.trim();
  byId("token").value = "";
  const isPossible = /^[\x21-\x7e]+$/.test(token);
  caller.refusal = isPossible ? "" : "A token can't contain spaces or non-ASCII characters. Check what you pasted.";
  if (!isPossible) return askForToken();
  useToken(token);
  turn();
}

function signOut() {
  useToken("");
  caller.refusal = "";
  forgetAll();
  turn();
}

function offerToSignIn() {
  caller.refusal = "";
  if (byId("entrance").hidden) askForToken();
  else byId("entrance").hidden = true;
}
