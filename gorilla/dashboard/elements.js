// @ts-check
// What the views are made of. Whatever comes from the node becomes a text node: it is never read as HTML.
"use strict";

/** @typedef {Node | string | number | false | null | undefined | Parts} Part What is false or missing is left out. */
/** @typedef {Part[]} Parts */

/** @param {string} id Of an element that is always there. */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

// Names that look alike are told apart: what nobody would see in them is written out, and so is what would change the
// direction in which they are read.
const UNSEEN = /[^\S ]|(?!\u200c|\u200d|\ufe0f)\p{Default_Ignorable_Code_Point}/gu;

/** @param {string} character */
function escaped(character) {
  const code = character.codePointAt(0) ?? 0;
  return code < 256 ? `\\x${code.toString(16).padStart(2, "0")}` : `\\u${code.toString(16).padStart(4, "0")}`;
}

/** @param {string | number} text */
const visible = (text) => String(text).replace(UNSEEN, escaped);

/** @param {string | number} text */
const readable = (text) => visible(text).replace(/^ | $/g, "\\x20");

/** @type {(part: Part) => Node[]} */
function nodesOf(part) {
  if (Array.isArray(part)) return part.flatMap(nodesOf);
  if (part instanceof Node) return [part];
  return part || part === 0 ? [document.createTextNode(visible(part))] : [];
}

/** @type {<Name extends keyof HTMLElementTagNameMap>(name: Name, className?: string, ...parts: Parts) => HTMLElementTagNameMap[Name]} */
function element(name, className, ...parts) {
  const made = document.createElement(name);
  if (className) made.className = className;
  made.append(...nodesOf(parts));
  return made;
}

/** @param {Parts} parts */
const bold = (...parts) => element("b", "", parts);

/** @param {Parts} parts */
const remark = (...parts) => element("p", "dim", parts);

const loading = () => element("p", "loading", "Loading …");

/** @type {(title: Part, beside: Part, ...parts: Parts) => HTMLElement} */
const section = (title, beside, ...parts) =>
  element("section", "", element("h2", "", element("span", "", title), beside && element("small", "", beside)), parts);

/** @type {(main: Part, side: Part) => HTMLElement} */
const columns = (main, side) => element("div", "two", element("div", "", main), element("aside", "", side));

/** An element that stays the same one when others come and go around it.
 * @type {<Made extends HTMLElement>(key: string | number, made: Made) => Made} */
function keyed(key, made) {
  made.dataset.key = String(key);
  return made;
}

/** No line ends within a date, or within the short cron expression of a label.
 * @param {string} text */
const withWholeDates = (text) =>
  text
    .split(/(\d{4}-\d\d-\d\d(?:T[\d:]{2,8}Z?)?|\[[\d*][ -~]{8,20}?\])/)
    .map((piece, at) => (at % 2 ? element("span", "whole", piece) : piece));

/** A name keeps its own direction and leaves that of the words around it alone.
 * @param {string} text */
function named(text) {
  const made = element("bdi", "", withWholeDates(readable(text)));
  // What is written out is read from the left.
  if (made.textContent !== text) made.dir = "ltr";
  return made;
}

/** A line may end after each slash.
 * @param {string} text */
const breakable = (text) => text.split(/(?<=\/)/).map((step) => [step, element("wbr")]);

/** The name of a lock; its prefix is grey.
 * @param {string} resource */
function lockName(resource) {
  const made = named(resource);
  const [, prefix, last] = /^(.*\/(?=.))?(.*)$/s.exec(readable(resource)) ?? [];
  made.replaceChildren(...nodesOf([prefix && element("span", "prefix", breakable(prefix)), withWholeDates(last)]));
  return made;
}

/** @type {(address: string, ...parts: Parts) => HTMLAnchorElement} */
const link = (address, ...parts) => Object.assign(element("a", "", parts), { href: address });

/** @type {(address: string, ...parts: Parts) => HTMLAnchorElement} */
const linkOut = (address, ...parts) =>
  Object.assign(link(address, parts), { rel: "noopener noreferrer", target: "_blank", title: address });

/** Splits a text: every second piece is a web address. What ends a sentence is not part of one.
 * @param {string} text */
const aroundAddresses = (text) =>
  /^https?:\/\/[^\s\\]+$/i.test(text) ? ["", text] : text.split(/(https?:\/\/[^\s\\<>"]*[^\s\\<>".,;:!?')\]])/i);

/** What somebody wrote, with links that work.
 * @param {string} text */
function worded(text) {
  const made = named(text);
  const pieces = aroundAddresses(readable(text));
  made.replaceChildren(
    ...nodesOf(pieces.map((piece, at) => (at % 2 ? linkOut(piece, breakable(piece)) : withWholeDates(piece)))),
  );
  return made;
}

/** Slashes stay readable. The marks that end a link in a chat are encoded.
 * @param {string} resource */
function lockAddress(resource) {
  const path = encodeURIComponent(resource).replace(/%2F/g, "/");
  return `#/lock/${path.replace(/[!'()*~]/g, (mark) => `%${mark.charCodeAt(0).toString(16)}`)}`;
}

/** @param {string} resource */
const lockLink = (resource) => Object.assign(link(lockAddress(resource), lockName(resource)), { className: "lock" });

/** An address with a query, without the parameters that have no value.
 * @type {(path: string, query: Record<string, string | number | null | undefined>) => string} */
function withQuery(path, query) {
  const given = Object.entries(query).filter(([, value]) => value);
  return given.length ? `${path}?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}` : path;
}

/** @param {number} number */
const figure = (number) => number.toLocaleString("en");

/** @type {(number: number, one: string, many: string) => string} */
const count = (number, one, many) => `${figure(number)} ${number === 1 ? one : many}`;

/** @type {(parts: Parts, last?: string) => Parts} */
const listed = (parts, last = " or ") =>
  parts.map((part, at) => [at > 0 && (at < parts.length - 1 ? ", " : last), part]);

/** @typedef {Parts | {key: string | number, cells: Parts}} Row */

/** A column is a heading, or a heading and the class of its cells.
 * @type {(title: string, heads: (string | string[])[], rows: Row[]) => HTMLElement} */
function table(title, heads, rows) {
  const kinds = heads.map((head) => [head].flat());
  /** @param {Parts} cells */
  function line(cells) {
    const made = element("tr");
    kinds.forEach(([heading, className], at) => {
      made.appendChild(element("td", className, cells[at])).dataset.label = heading;
    });
    return made;
  }
  const head = kinds.map(([text, className]) => Object.assign(element("th", className, text), { scope: "col" }));
  const body = rows.map((row) => (Array.isArray(row) ? line(row) : keyed(row.key, line(row.cells))));
  const made = element("table", "", element("thead", "", element("tr", "", head)), element("tbody", "", body));
  return element("div", "scroll", Object.assign(made, { ariaLabel: title }));
}

/** Each row is a label and what it says; one that says nothing is left out.
 * @param {Parts[]} rows */
function facts(rows) {
  const told = rows.filter(([, first]) => first || first === 0);
  const lines = told.map(([label, ...parts]) => element("div", "", element("dt", "", label), element("dd", "", parts)));
  return told.length > 0 && element("dl", "", lines);
}

/** @type {(className: string, label: string, act: () => void) => HTMLButtonElement} */
function button(className, label, act) {
  const made = Object.assign(element("button", className, label), { type: "button" });
  made.addEventListener("click", act);
  return made;
}

/** A command's words, so that no line ends within one.
 * @param {string} text */
const commandWords = (text) =>
  text.split(/([ \n]+)/).map((piece, at) => (at % 2 ? document.createTextNode(piece) : element("span", "", piece)));

/** @param {string} text */
function command(text) {
  const code = element("code", "", commandWords(text));
  const copy = button("copy", "Copy", () => {
    // Without encryption, a page may use the clipboard only in this way.
    getSelection()?.selectAllChildren(code);
    copy.textContent = document.execCommand("copy") ? "Copied" : "Press Ctrl+C";
  });
  return element("div", "command", code, copy);
}

/** What is remembered in this browser, if it allows that.
 * @type {(name: string, value?: string) => string} */
function stored(name, value) {
  try {
    if (value !== undefined) localStorage.setItem(name, value);
    return localStorage.getItem(name) ?? "";
  } catch {
    return "";
  }
}

/** @param {Node | null} node */
const keyOf = (node) => (node instanceof HTMLElement ? node.dataset.key : undefined);

/** Changes what differs and leaves the rest alone: focus, selection and what was typed stay.
 * @type {(parent: Node, parts: Part) => void} */
function update(parent, parts) {
  const wanted = nodesOf(parts);
  const keys = new Set(wanted.map(keyOf));
  /** @type {Map<string, ChildNode>} */
  const known = new Map();
  for (const child of [...parent.childNodes]) {
    const key = keyOf(child);
    if (key && keys.has(key)) known.set(key, child);
    else if (key) child.remove();
  }
  wanted.forEach((child, at) => {
    const there = parent.childNodes[at] ?? null;
    const key = keyOf(child);
    const same = key ? known.get(key) : keyOf(there) ? null : there;
    if (same !== there || !same) parent.insertBefore(same ?? child, there);
    if (same) renew(same, child);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove();
}

/** @type {(shown: ChildNode, wanted: Node) => void} */
function renew(shown, wanted) {
  if (shown instanceof HTMLDetailsElement && wanted instanceof HTMLDetailsElement) wanted.open = shown.open;
  if (shown.isEqualNode(wanted)) return;
  const isAlike = shown instanceof Element && shown.cloneNode(false).isEqualNode(wanted.cloneNode(false));
  if (isAlike) update(shown, [...wanted.childNodes]);
  else shown.replaceWith(wanted);
}
