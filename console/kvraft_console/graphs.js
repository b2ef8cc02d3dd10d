// Small live graphs of the whole cluster's requests, errors and commit latency.

import { h } from "./dom.js";
import { count } from "./text.js";

const SPAN_S = 180;
/** Nodes take a sample every second. A longer pause than this, as during a restart, interrupts the line. */
const GAP_S = 5;
const [WIDTH, HEIGHT] = [300, 48];
/** The cluster's recent samples, dated by this page's clock, because a proxy may send each request to another node. */
let samples = [];

/** Take the samples of a `/v1/activity` response. A node that has restarted has few, so keep the older ones. */
export function record({ at: nodeNow, cluster = [] }) {
  const now = Date.now() / 1000;
  const fresh = cluster.map((each) => ({ ...each, at: now - (nodeNow - each.at) }));
  const older = samples.filter(({ at }) => at < (fresh[0]?.at ?? now));
  samples = [...older, ...fresh].filter(({ at }) => at >= now - SPAN_S);
}

const rounded = (value) => (value > 0 && value < 10 ? value.toFixed(1) : count(Math.round(value)));

/** Render the graphs, and name the members that the latest sample lacks. */
export function graphs() {
  const missing = samples.at(-1)?.missing ?? [];
  return [
    h(
      "dl.tiles.graphs",
      { key: "graphs" },
      graph("Requests", "per second", "requests_per_s"),
      graph("Errors", "per second", "errors_per_s", "bad"),
      graph("Commit latency", "ms", "commit_ms"),
    ),
    missing.length > 0 &&
      h("p.note", { key: "missing" }, `Not included at present, for lack of a report: ${missing.join(", ")}.`),
  ];
}

function graph(label, unit, field, tone = "plain") {
  const points = samples.map((each) => ({ at: each.at, value: each[field] }));
  const values = points.map(({ value }) => value).filter((value) => value !== null);
  const peak = Math.max(0, ...values);
  const summary = values.length ? `peak ${rounded(peak)}` : "no samples yet";
  return h(
    "div",
    { key: label },
    h("dt", null, label),
    h("dd", null, h("b", null, values.length ? `${rounded(values.at(-1))} ${unit}` : "–"), h("span.soft", null, summary)),
    h(
      "dd",
      null,
      h(
        `svg.${peak > 0 ? tone : "plain"}`,
        {
          viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
          preserveAspectRatio: "none",
          role: "img",
          "aria-label": `${label} in the last ${SPAN_S / 60} minutes: ${summary}`,
        },
        h("path", { d: pathOf(points, peak || 1) }),
      ),
    ),
  );
}

function pathOf(points, peak) {
  const end = points.at(-1)?.at;
  const span = Math.max(GAP_S, end - points[0]?.at);
  const place = ({ at, value }) =>
    `${(WIDTH * (1 - (end - at) / span)).toFixed(1)} ${(HEIGHT * (1 - value / peak)).toFixed(1)}`;
  const isJoined = (before, { at }) => before && before.value !== null && at - before.at <= GAP_S;
  const step = (point, index) =>
    point.value === null ? "" : isJoined(points[index - 1], point) ? `L${place(point)}` : `M${place(point)}h0`;
  return points.map(step).join("");
}
