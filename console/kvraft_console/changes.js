// The Changes view: a live list of the changes under a prefix, as far back as the node's history reaches.

import { granted, partial } from "./access.js";
import { h, name, show } from "./dom.js";
import { ofPrefix, withoutOwn } from "./ranges.js";
import { count, decode, encode } from "./text.js";
import { CAUSES, Timeline, timeOf } from "./timeline.js";
import { previewOfChange } from "./values.js";
import { filter, isStale, linkToKey, more, onStaleness, ownSwitch, refresh, showsOwn } from "./view.js";

const EVERY_MS = 1000;
const PAGE = 100;
/** Larger values are not loaded, because the list shows only their beginning. */
const VALUE_BYTES = 8192;

export function changes(view, given, signal) {
  const wanted = ofPrefix(decode(given.prefix ?? ""));
  const ranges = granted("READ", showsOwn(given) ? wanted : withoutOwn(wanted));
  const timeline = new Timeline(ranges, PAGE, VALUE_BYTES);
  /** While the list is paused: the changes that it shows, and the number of newer ones. */
  let paused = null;
  const pause = () => {
    paused = paused ? null : { changes: timeline.changes, missed: 0 };
    redraw();
  };
  const older = () => {
    timeline.extend();
    again();
  };
  const redraw = () =>
    show(
      view,
      title(timeline, paused, ranges.length > 0 && pause),
      h("div.tools", { key: "tools" }, filter("changes", given), ownSwitch("changes", given)),
      partial("READ", wanted, "changes"),
      timeline.isLoaded && list(paused?.changes ?? timeline.changes),
      timeline.isLoaded && !timeline.next && h("p.note.end", { key: "end" }, timeline.end),
      !paused && more(timeline.next, older),
    );
  const updated = (added) => {
    if (paused) paused.missed += added;
    redraw();
  };
  redraw();
  onStaleness(signal, redraw);
  const again = ranges.length > 0 && refresh(signal, EVERY_MS, () => timeline.update(signal), updated);
}

function title({ isLoaded }, paused, pause) {
  const missed = paused?.missed >= PAGE ? `${PAGE} or more` : count(paused?.missed);
  const said = paused ? `Paused, ${missed} new` : !isLoaded ? "Connecting" : isStale() ? "Interrupted" : "Live";
  return h(
    "div.title",
    { key: "title" },
    h("h1", null, "Changes"),
    pause && [
      h("span.state", { role: "status" }, h(`span.dot.${said === "Live" ? "good" : "warn"}`), said),
      h("button", { type: "button", onclick: pause }, paused ? "Resume" : "Pause"),
    ],
  );
}

const list = (shown) =>
  shown.length
    ? h("ol.events", { key: "rows" }, shown.map(line))
    : h("p.empty", { key: "none" }, "No changes yet. New changes appear here automatically.");

const previewOf = ({ value, isOmitted }, other) => (isOmitted ? "a large value" : previewOfChange(other?.value, value));

function line(change) {
  const { id, key, revision, user, cause, entry, previous } = change;
  return h(
    entry ? "li.put" : "li.delete",
    { key: id },
    h("span.when", null, timeOf(change)),
    h("span.by", null, user),
    h("a", { href: linkToKey(encode(key)) }, name(key)),
    h(
      "span.what",
      null,
      previous && h("span.soft", null, previewOf(previous, entry), " → "),
      entry ? previewOf(entry, previous) : h("b", null, "deleted"),
      CAUSES[cause] && h("span.soft", null, ` (${CAUSES[cause]})`),
    ),
    h("span.soft.revision", { title: "Revision" }, count(revision)),
  );
}
