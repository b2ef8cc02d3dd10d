// Helpers shared by all views: URLs, periodic refresh, the prefix filter and pagination.

import { connection } from "./api.js";
import { h, show } from "./dom.js";
import { isOwn } from "./ranges.js";
import { bytesOf, clock, decode, encode, plain, textOf } from "./text.js";

// -- URLs: the fragment holds the view and its parameters, as in `#keys?prefix=item/&key=item/456`

/**
 * Parse a URL fragment into a view and its parameters. Parameters stay percent-encoded, because they may be binary.
 */
export function placeOf(fragment) {
  const [view, query = ""] = fragment.replace(/^#/, "").split(/\?(.*)/s);
  const given = {};
  for (const pair of query.split("&").filter(Boolean)) {
    const [name, value = ""] = pair.split(/=(.*)/s);
    given[name] = encode(decode(value));
  }
  return { view, given };
}

export function linkTo(view, given = {}) {
  const pairs = Object.entries(given).filter(([, value]) => value != null && value !== "");
  const query = pairs.map(([name, value]) => `${name}=${value}`).join("&");
  return `#${view}${query && `?${query}`}`;
}

export const linkToKey = (key) =>
  linkTo("keys", { prefix: key.slice(0, key.lastIndexOf("/") + 1), key });
export const linkToLease = (id) => linkTo("leases", { lease: id });

// -- Periodic refresh, and notices about stale data

const FAILED_MS = 2000;
const failures = new Map();

/**
 * Call `load` and `draw` now, every `ms` milliseconds, and whenever the connection state changes or the page
 * becomes visible. Refreshing pauses while the page is hidden. Returns a function that refreshes immediately.
 */
export function refresh(signal, ms, load, draw) {
  const loop = new EventTarget();
  run(loop, signal, ms, load, draw);
  return () => {
    loop.isCalled = true;
    loop.dispatchEvent(new Event("call"));
  };
}

async function run(loop, signal, ms, load, draw) {
  signal.addEventListener("abort", () => failures.delete(loop) && notify());
  while (!signal.aborted) {
    loop.isCalled = false;
    try {
      const data = await load(signal);
      if (signal.aborted) return;
      draw(data);
      loop.freshAt = new Date();
      failures.delete(loop);
    } catch (problem) {
      if (signal.aborted) return;
      if (!("reason" in problem)) throw problem;
      failures.set(loop, problem);
    }
    notify();
    if (!loop.isCalled) await due(loop, signal, failures.has(loop) ? Math.min(ms, FAILED_MS) : ms);
  }
}

const staleness = new EventTarget();

/** Return whether the node does not respond, or refuses a refresh. */
export const isFailing = () => Boolean(connection.lostAt || failures.size);

/** Return whether the open view may show stale data. */
export const isStale = () => isFailing() || Boolean(connection.old);

/** Call `listener` whenever `isStale` may have changed, until `signal` aborts. */
export const onStaleness = (signal, listener) => staleness.addEventListener("change", listener, { signal });

/** Show a notice above the view if its data is stale, with the reason. */
function notify() {
  const { lostAt, old } = connection;
  const text = lostAt ? lost(lostAt) : (failed() ?? (old && own(old)));
  show(document.getElementById("notice"), text && h("p", null, text));
  document.getElementById("view").classList.toggle("old", isStale());
  staleness.dispatchEvent(new Event("change"));
}

const lost = (since) =>
  `The node has not responded since ${clock(since)}. The data below may be stale. Retrying.`;

/** Return the notice for data read from a node without a quorum. */
function own({ since }) {
  const time = since ? `as of ${clock(since)}` : "of unknown age";
  return `The node cannot reach a quorum. Showing its local data, ${time}; later changes are missing.`;
}

function failed() {
  for (const [{ freshAt }, problem] of failures) {
    const since = freshAt ? ` The data below is from ${clock(freshAt)}.` : "";
    return `Refresh failed: ${problem.message}.${since} Retrying.`;
  }
  return null;
}

connection.addEventListener("change", notify);

function due(loop, signal, ms) {
  return new Promise((resolve) => {
    const wake = () => {
      if (document.hidden && !signal.aborted) return;
      clearTimeout(timer);
      for (const [target, event] of wakers) target.removeEventListener(event, wake);
      resolve();
    };
    const wakers = [
      [loop, "call"],
      [connection, "change"],
      [document, "visibilitychange"],
      [signal, "abort"],
    ];
    const timer = ms < Infinity ? setTimeout(wake, ms) : undefined;
    for (const [target, event] of wakers) target.addEventListener(event, wake);
  });
}

// -- Lists: the prefix filter and pagination

const TYPING_MS = 250;
let timer;

/** Create a field that narrows a view's list by setting the URL parameter `parameter`. */
export function filter(view, given, parameter = "prefix", label = "Prefix") {
  const bytes = decode(given[parameter] ?? "");
  const typed = (field) => {
    clearTimeout(timer);
    timer = setTimeout(() => {
      const { prefix, own } = given;
      if (field.isConnected)
        location.replace(linkTo(view, { prefix, own, [parameter]: encode(bytesOf(field.value)) }));
    }, TYPING_MS);
  };
  return h(
    "form.filter",
    { key: "filter", role: "search", onsubmit: (event) => event.preventDefault() },
    h("label", { for: parameter }, label),
    h("input", {
      id: parameter,
      type: "search",
      autocomplete: "off",
      autocapitalize: "off",
      spellcheck: "false",
      value: textOf(bytes) ?? plain(bytes),
      oninput: (event) => typed(event.target),
    }),
  );
}

/** Return whether a view shows kvraft's own records and locks: on request, or if its prefix names them. */
export const showsOwn = ({ own, prefix = "" }) => Boolean(own) || isOwn(decode(prefix));

/** Create the checkbox that shows kvraft's own records and locks. */
export function ownSwitch(view, given, what = "records") {
  const onchange = ({ target }) => location.replace(linkTo(view, { ...given, own: target.checked ? "1" : "" }));
  return (
    !isOwn(decode(given.prefix ?? "")) &&
    h(
      "label.switch",
      { key: "own" },
      h("input", { type: "checkbox", checked: Boolean(given.own), onchange }),
      `Show kvraft's own ${what}`,
    )
  );
}

/** Load up to `pages` pages. `page(after)` returns `{ rows, next }`, and omits `next` on the last page. */
export async function loadPages(pages, page) {
  const rows = [];
  let next;
  for (let each = 0; each < pages; each += 1) {
    const got = await page(next);
    rows.push(...got.rows);
    next = got.next;
    if (next === undefined) break;
  }
  return { rows, next };
}

export const more = (next, onclick) =>
  next !== undefined && h("button.more", { key: "more", type: "button", onclick }, "Show more");
