// Small live graphs of the serving node's requests, errors and commit latency.

import { h } from "./dom.js";
import { count } from "./text.js";

const SPAN_S = 180;
/** A longer pause between two samples, as when the view was closed, interrupts the line. */
const GAP_S = 10;
const [WIDTH, HEIGHT] = [300, 48];
/** The recent responses of `/v1/activity`, whose counters only grow while the node runs. */
let samples = [];

export function record(sample) {
  samples = [...samples.filter(({ at }) => at < sample.at && at >= sample.at - SPAN_S), sample];
}

const rate = (name) => (before, now) => (now[name] - before[name]) / (now.at - before.at);
const meanMs = (name) => (before, now) =>
  (1000 * (now[name].seconds - before[name].seconds)) / (now[name].count - before[name].count);
const rounded = (value) => (value > 0 && value < 10 ? value.toFixed(1) : count(Math.round(value)));

/** Render the graphs. Only the leader measures commits, so other nodes show their share of a commit: the fsync. */
export const graphs = (isLeader) =>
  h(
    "dl.tiles.graphs",
    null,
    graph("Requests", "per second", rate("requests")),
    graph("Errors", "per second", rate("errors"), "bad"),
    isLeader
      ? graph("Commit latency", "ms", meanMs("commits"))
      : graph("Fsync latency (the leader shows commit latency)", "ms", meanMs("fsyncs")),
  );

function graph(label, unit, measure, tone = "plain") {
  const points = samples.slice(1).map((now, index) => {
    const value = now.at - samples[index].at <= GAP_S ? measure(samples[index], now) : NaN;
    return { at: now.at, value: value >= 0 ? value : null }; // a restart resets the counters
  });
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
  const span = Math.max(GAP_S, samples.at(-1).at - (points[0]?.at ?? 0));
  const place = ({ at, value }) =>
    `${(WIDTH * (1 - (samples.at(-1).at - at) / span)).toFixed(1)} ${(HEIGHT * (1 - value / peak)).toFixed(1)}`;
  const step = (point, index) =>
    point.value === null ? "" : (points[index - 1]?.value ?? null) === null ? `M${place(point)}h0` : `L${place(point)}`;
  return points.map(step).join("");
}
