// Helpers shared by all views: URLs, periodic refresh, the prefix filter, pagination and confirmation dialogs.

import { Problem, connection, outcomeOf } from "./api.js";
import { closeOnNavigation, h, show } from "./dom.js";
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

/** Show a notice above the view if its data is stale, with the reason. */
function notify() {
  const { lostAt, old } = connection;
  const text = lostAt ? lost(lostAt) : (failed() ?? (old && own(old)));
  show(document.getElementById("notice"), text && h("p", null, text));
  document.getElementById("view").classList.toggle("old", Boolean(text));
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

// -- Actions: one dialog previews the change, asks for confirmation, and shows the result

/** Return a condition that compares a property of a key or lock, named in base64, with an integer. */
export const equals = (key, target, integer) => ({
  clause: { key, target, operator: "OPERATOR_EQUAL", operands: [{ integer }] },
});

/** Name the cluster that an action would change. */
export const inCluster = () =>
  connection.clusterName
    ? h("p.target", { key: "cluster" }, "In the cluster ", h("b", null, connection.clusterName))
    : h("p.target", { key: "cluster" }, "In the unnamed cluster at ", h("b", null, location.host));

/**
 * Run an action in a dialog. The second argument has the verb's forms, such as ["Revoke", "Revoking", "revoked"].
 * `prepare()` returns the preview, and `act(waiting)` performs the action and returns the success message. Both may
 * throw a Problem. Resolves when the dialog closes.
 */
export async function perform(title, [verb, doing, done], prepare, act) {
  let heading = h("h2", { id: "question" }, title);
  const form = h("form", { method: "dialog" });
  const dialog = h("dialog", { "aria-labelledby": "question" }, form);
  const closed = new Promise((resolve) => dialog.addEventListener("close", resolve));
  closed.then(() => dialog.remove());
  const close = (text) =>
    h("button", { key: text, value: "", formnovalidate: true, autofocus: true }, text);
  const draw = (content, ...buttons) => {
    show(form, heading, inCluster(), content, h("div.actions", { key: "actions" }, buttons));
    form.querySelector("input, textarea, [autofocus]")?.focus();
  };
  const busy = (text) => draw(h("p.soft", { key: "busy", role: "status" }, text));
  const end = (kind, ...text) => {
    heading = h("h2", { key: "result", id: "question" }, withoutQuestionMark(title));
    draw(h(kind, { key: "end", role: "alert" }, text), close("Close"));
  };
  let isActing = false;
  dialog.addEventListener("cancel", (event) => isActing && event.preventDefault());
  closeOnNavigation(dialog, () => !isActing); // the user must see the outcome of an action that has begun
  document.body.append(dialog);
  dialog.showModal();
  try {
    busy("Looking up what would change…");
    draw(await prepare(), h("button.primary", { value: "delete" }, verb), close("Cancel"));
    if (await isConfirmed(form, closed)) {
      isActing = true;
      busy(`${doing}…`);
      const waiting = ({ message }) =>
        busy(`Still ${doing.toLowerCase()}: ${message}. Trying again.`);
      end("p", h("span.dot.good"), await act(waiting));
      // The button that had the focus may no longer exist.
      closed.then(() => document.getElementById("view").focus({ preventScroll: true }));
    }
  } catch (problem) {
    if (!(problem instanceof Problem)) throw problem;
    end("p.said", outcomeOf(problem, done));
  } finally {
    isActing = false;
  }
  await closed;
}

function withoutQuestionMark(title) {
  const parts = [title].flat(Infinity);
  return parts.map((part, index) => (index === parts.length - 1 && part.replace ? part.replace(/\?$/, "") : part));
}

const isConfirmed = (form, closed) =>
  new Promise((resolve) => {
    closed.then(() => resolve(false));
    form.onsubmit = (event) => {
      if (event.submitter.value !== "delete") return;
      event.preventDefault();
      resolve(true);
    };
  });
