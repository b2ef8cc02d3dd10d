// The difference between two values, line by line.

import { h } from "./dom.js";
import { indented } from "./json.js";
import { count, equal, size, textOf } from "./text.js";

/** Number of unchanged lines that are shown around a change. */
const CONTEXT = 3;
/** Above this many pairs of lines, the changed part counts as replaced as a whole, to keep the page responsive. */
const PAIRS = 4_000_000;
const LINES = 2000;
const LINE_LENGTH = 4000;
const TAGS = { "-": "del", "+": "ins", " ": "span" };

/** Render the difference between two values. A value is null if the key does not exist. */
export function difference(before, after) {
  const said = (text) => h("p.note", { key: "diff" }, text);
  if (before && after && equal(before, after)) return said("The values are identical.");
  const texts = [before, after].map((bytes) => (bytes ? textOf(bytes) : ""));
  if (texts.includes(null))
    return said(`A binary value of ${size(before?.length)} becomes ${size(after?.length)}.`);
  const pretty = texts.map((text) => indented(text) ?? text);
  const [old, fresh] = (pretty[0] === pretty[1] ? texts : pretty).map((text) => (text ? text.split("\n") : []));
  const lines = nearChanges(alignLines(old, fresh));
  const line = ([sign, text]) =>
    h(TAGS[sign], null, `${sign} ${text.slice(0, LINE_LENGTH)}${text.length > LINE_LENGTH ? "…" : ""}\n`);
  return h(
    "pre.value.diff",
    { key: "diff", tabindex: 0, role: "group", "aria-label": "Difference" },
    lines.slice(0, LINES).map(line),
    lines.length > LINES && `and ${count(lines.length - LINES, "more line")}`,
  );
}

/** Return all lines as `[sign, text]`, where the sign is "-", "+" or " ". */
export function alignLines(old, fresh) {
  const shorter = Math.min(old.length, fresh.length);
  let [head, tail] = [0, 0];
  while (head < shorter && old[head] === fresh[head]) head += 1;
  while (head + tail < shorter && old.at(-1 - tail) === fresh.at(-1 - tail)) tail += 1;
  const middle = (lines) => lines.slice(head, lines.length - tail);
  return [
    ...signed(" ", old.slice(0, head)),
    ...aligned(middle(old), middle(fresh)),
    ...signed(" ", old.slice(old.length - tail)),
  ];
}

const signed = (sign, lines) => lines.map((text) => [sign, text]);

/** Align two lists of lines by their longest common subsequence. */
function aligned(old, fresh) {
  const found = [];
  let [row, column] = [0, 0];
  if (old.length * fresh.length <= PAIRS) {
    const common = Array.from({ length: old.length + 1 }, () => new Uint16Array(fresh.length + 1));
    for (let i = old.length - 1; i >= 0; i -= 1) {
      for (let j = fresh.length - 1; j >= 0; j -= 1) {
        common[i][j] =
          old[i] === fresh[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
      }
    }
    while (row < old.length && column < fresh.length) {
      const isRemoved = common[row + 1][column] >= common[row][column + 1];
      const sign = old[row] === fresh[column] ? " " : isRemoved ? "-" : "+";
      found.push([sign, sign === "+" ? fresh[column] : old[row]]);
      if (sign !== "+") row += 1;
      if (sign !== "-") column += 1;
    }
  }
  return [...found, ...signed("-", old.slice(row)), ...signed("+", fresh.slice(column))];
}

/** Replace each run of unchanged lines that is far from a change with an ellipsis. */
function nearChanges(lines) {
  const isNear = lines.map((_, at) =>
    lines.slice(Math.max(0, at - CONTEXT), at + CONTEXT + 1).some(([sign]) => sign !== " "),
  );
  return lines.flatMap((line, at) => (isNear[at] ? [line] : at === 0 || isNear[at - 1] ? [[" ", "…"]] : []));
}
