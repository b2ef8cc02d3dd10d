// The Changes view: a live list of key changes under a prefix, starting with the most recent history.

import { Problem, call, dataOf, follow, ofJson } from "./api.js";
import { h, name, show } from "./dom.js";
import { preview } from "./entry.js";
import { clock, count, encode, number } from "./text.js";
import { filter, linkToKey, refresh } from "./view.js";

const KEPT = 200;
const BEFORE = 200;
/** Minimum interval between redraws, because thousands of changes can arrive per second. */
const DRAW_MS = 100;
const CAUSES = {
  expired: "its lease expired",
  revoked: "its lease was revoked",
  fenced: "with a fencing token",
};

export function changes(view, given, signal) {
  const { prefix = "" } = given;
  const state = { rows: [], held: [], isPaused: false, isLive: false, isBegun: false };
  let isDue = false;
  const redraw = () => {
    if (isDue) return;
    isDue = true;
    setTimeout(() => {
      isDue = false;
      if (!signal.aborted) show(view, draw(prefix, state, pause));
    }, DRAW_MS);
  };
  const add = (row) => {
    const list = state.isPaused ? state.held : state.rows;
    list.unshift(row);
    list.length = Math.min(list.length, KEPT);
    redraw();
  };
  const pause = () => {
    if (state.isPaused) state.rows = [...state.held, ...state.rows].slice(0, KEPT);
    Object.assign(state, { isPaused: !state.isPaused, held: [] });
    redraw();
  };
  const start = (after, now) => {
    let seen = 0;
    const changed = (event) => {
      seen += 1;
      add({
        ...event,
        id: `${event.entry.mod_revision} ${seen}`,
        at: event.entry.mod_revision > now ? new Date() : null,
      });
    };
    const heard = (news) => {
      state.isLive = news === "live";
      if (news instanceof Problem) {
        const { oldest_revision: oldest = 1, actual = now } = news.more;
        if (news.reason === "FUTURE") state.rows = [];
        else if (state.rows.length) add({ id: `gap ${now}` });
        start(oldest - 1, actual);
      }
      redraw();
    };
    follow(`prefix=${prefix}&previous=true`, after, { signal, changed, state: heard });
  };
  const begin = async () => {
    if (state.isBegun) return;
    const now = number((await call("ClusterService/Status", {}, signal)).header.revision);
    state.isBegun = true;
    start(Math.max(0, now - BEFORE), now);
  };
  redraw();
  refresh(signal, Infinity, begin, redraw);
}

function draw(prefix, { rows, held, isPaused, isLive }, pause) {
  const waiting = held.length === KEPT ? `${KEPT} or more` : count(held.length);
  const said = isPaused ? `Paused, ${waiting} new` : isLive ? "Live" : "Connecting";
  return [
    h(
      "div.title",
      { key: "title" },
      h("h1", null, "Changes"),
      h(
        "span.state",
        { role: "status" },
        h(`span.dot.${isLive && !isPaused ? "good" : "warn"}`),
        said,
      ),
      h(
        "button",
        { type: "button", "aria-pressed": String(isPaused), onclick: pause },
        isPaused ? "Resume" : "Pause",
      ),
    ),
    filter("changes", prefix),
    rows.length
      ? h(
          "ol.events",
          { key: "rows" },
          rows.map((row, index) => [
            isFirstOld(rows, index) && h("li.gap", { key: "old" }, "Before this page was opened"),
            line(row),
          ]),
        )
      : isLive &&
        h("p.empty", { key: "none" }, "No changes yet. New changes appear here automatically."),
  ];
}

/** Return whether this row is the newest change from before the page was opened. Such rows have no timestamp. */
const isFirstOld = (rows, index) =>
  rows[index].entry && !rows[index].at && (index === 0 || rows[index - 1].at);

function line({ id, at, type, cause, entry, previous }) {
  if (!entry)
    return h("li.gap", { key: id }, "Some changes are missing here because the history was compacted");
  const before = previous && preview(ofJson(previous).value);
  const after = type === "put" && preview(ofJson(entry).value);
  return h(
    `li.${type}`,
    { key: id },
    h("span.soft", { title: "Revision" }, count(entry.mod_revision)),
    h("span.soft", null, at && clock(at)),
    h("a", { href: linkToKey(encode(dataOf(entry, "key"))) }, name(dataOf(entry, "key"))),
    h(
      "span",
      null,
      before && h("span.soft", null, before, " → "),
      after || h("b", null, "deleted"),
      CAUSES[cause] && h("span.soft", null, ` (${CAUSES[cause]})`),
    ),
  );
}
