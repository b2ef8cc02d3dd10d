// Contention: the keys with the most conflicts, and the most contended locks.

import { partial } from "./access.js";
import { call } from "./api.js";
import { h, name, show, table } from "./dom.js";
import { EVERYTHING, isOwn } from "./ranges.js";
import { bytesOf, count, duration, encode, fromBase64, number, percent } from "./text.js";
import { linkTo, linkToKey, ownSwitch, refresh, showsOwn } from "./view.js";

const EVERY_MS = 3000;
const SHOWN = 50;
/** Number of rows that are loaded, so that enough remain without kvraft's own keys and locks. */
const LOADED = 500;

export function contention(view, given, signal) {
  const shown = (rows, field) =>
    rows.filter((row) => showsOwn(given) || !isOwn(fromBase64(row[field]))).slice(0, SHOWN);
  const load = async () => {
    const { header, keys = [], locks = [] } = await call("ClusterService/Contention", { limit: LOADED }, signal);
    return { header, keys: shown(keys, "key"), locks: shown(locks, "name") };
  };
  refresh(signal, EVERY_MS, load, ({ header, keys, locks }) =>
    show(
      view,
      h("h1", null, "Contention"),
      h(
        "div.tools",
        { key: "tools" },
        h("p.soft", null, `Statistics collected by ${header.node} since it started, from each first conflict or wait.`),
        ownSwitch("contention", given, "records and locks"),
      ),
      partial("SEE", EVERYTHING, "names"),
      h(
        "section",
        null,
        h("h2", null, "Keys with conflicting writes"),
        keys.length
          ? table(["Key", "Conflicts", "Conditional writes", "Failed"], keys.map(key))
          : none("No conditional write has failed."),
      ),
      h(
        "section",
        null,
        h("h2", null, "Contended locks"),
        locks.length
          ? table(
              [
                "Lock",
                "Grants",
                "Waits",
                "Median wait",
                "Median hold",
                "Waiting now",
                "Wait chain",
              ],
              locks.map(lock),
            )
          : none("No client has waited for a lock."),
      ),
    ),
  );
}

const none = (text) => h("p.empty", null, text);

function key({ key: given, attempts, conflicts, error }) {
  const bytes = fromBase64(given);
  return {
    key: given,
    cells: [
      h("a", { href: linkToKey(encode(bytes)) }, name(bytes)),
      counted(conflicts, error),
      count(attempts),
      `${percent(number(conflicts) - number(error), attempts)} %`,
    ],
  };
}

function lock(row) {
  const bytes = fromBase64(row.name);
  const late =
    number(row.overheld) > 0 && h("p.wrong", null, `held too long ${count(row.overheld, "time")}`);
  const left =
    number(row.abandoned) > 0 && h("span.soft", null, `, ${count(row.abandoned)} abandoned`);
  return {
    key: row.name,
    cells: [
      [h("a", { href: linkTo("locks", { prefix: encode(bytes) }) }, name(bytes)), late],
      count(row.grants),
      [count(number(row.waits) + number(row.queueLength)), left],
      usual(row.waitMs),
      usual(row.holdMs),
      count(row.queueLength),
      row.blockers ? chain(row.blockers) : "–",
    ],
  };
}

const chain = (owners) => owners.map((owner, index) => [index > 0 && " → ", name(bytesOf(owner))]);

/** Format an approximate count, which may be too high by up to `error`. */
const counted = (value, error) =>
  number(error) > 0 ? `${count(number(value) - number(error))} to ${count(value)}` : count(value);

/** Describe the histogram bucket that contains the median. */
function usual({ bounds = [], counts = [] }) {
  const total = counts.reduce((sum, each) => sum + number(each), 0);
  let seen = 0;
  const bucket = counts.findIndex((each) => (seen += number(each)) * 2 >= total);
  if (!total) return "–";
  return bucket < bounds.length
    ? `up to ${duration(bounds[bucket])}`
    : `over ${duration(bounds.at(-1))}`;
}
