// The Runs view: failed and crashed runs of idempotent calls and jobs, and the dead letters of queues.

import { granted, may, mayChangeKey, partial } from "./access.js";
import { equals, perform } from "./actions.js";
import { call } from "./api.js";
import { deadLetters } from "./letters.js";
import { h, name, show, table } from "./dom.js";
import { amend, discard, keep, mine } from "./drafts.js";
import { jsonError, membersOf, objectOf, oneLine } from "./json.js";
import { rpc } from "./mutations.js";
import { EVERYTHING, boundOf, bytesAt, keyRange, ofKey, ofPrefix } from "./ranges.js";
import { bytesOf, clock, duration, encode, fromBase64, textOf, toBase64 } from "./text.js";
import { linkToKey, loadPages, more, refresh } from "./view.js";

const EVERY_MS = 3000;
const PAGE = 50;
const RECORDS = "kvraft/once/";
const ALL_RECORDS = ofPrefix(bytesOf(RECORDS));
/** How long the store keeps the record of a resolved run that is not permanent, as with `kvraft runs`. */
const KEEP_MS = 86_400_000;

/** The method that returns each list, and the keys that the list covers. */
const LISTS = { runs: ["ListRuns", ALL_RECORDS], letters: ["ListDeadLetters", EVERYTHING] };

/** Load the part of a list that the user may read. */
function list(field, pages, signal) {
  const [method, wanted] = LISTS[field];
  const ranges = granted("READ", wanted);
  return loadPages(ranges.length ? pages : 0, async (after) => {
    const request = { ranges: ranges.map(keyRange), after, limit: PAGE };
    const answer = await call(`BacklogService/${method}`, request, signal);
    return { rows: answer[field] ?? [], next: answer.next };
  });
}

/**
 * Return the `runs` and `letters` that this view would show, each as `{ number, isCut }`. The numbers in `activity` cover
 * all keys, so a user with fewer rights needs a listing, and sees no number if that fails.
 */
export async function readableBacklog(activity, hasQuorum, signal) {
  const counted = async (field, total) => {
    if (!total || may("READ", LISTS[field][1])) return { number: total ?? 0 };
    const { rows, next } = await list(field, hasQuorum ? 1 : 0, signal).catch(() => ({ rows: [] }));
    return { number: rows.length, isCut: next !== undefined };
  };
  return {
    runs: await counted("runs", activity.unfinished_runs),
    letters: await counted("letters", activity.dead_letters),
  };
}

export function runs(view, _given, signal) {
  const pages = { runs: 1, letters: 1 };
  const load = () => Promise.all(Object.keys(LISTS).map((field) => list(field, pages[field], signal)));
  const section = (title, field, { rows, next }, render, ...notes) =>
    h(
      "section.stack",
      { key: field },
      h("h2", null, title),
      notes,
      render(rows, again),
      more(next, () => {
        pages[field] += 1;
        again();
      }),
    );
  const draw = ([unfinished, dead]) =>
    show(
      view,
      h("h1", { key: "title" }, "Runs"),
      section("Unfinished runs", "runs", unfinished, runTable, partial("READ", ALL_RECORDS, "runs")),
      section("Dead letters", "letters", dead, deadLetters, partial("READ", EVERYTHING, "dead letters")),
    );
  const again = refresh(signal, EVERY_MS, load, draw);
}

const ADVICE =
  "These runs may have had an effect, so kvraft does not repeat them. Settle a run if its work was done, and " +
  "repeat it if it had no effect.";

const runTable = (rows, changed) =>
  rows.length
    ? [
        h("p.note", { key: "advice" }, ADVICE),
        table(
          ["Run", "Caller", "State", "Started", "Actions"],
          rows.map((each) => row(runOf(each), changed)),
        ),
      ]
    : h("p.empty", { key: "none" }, "No run needs attention.");

/** Convert an UnfinishedRun. The key of its record is `kvraft/once/NAME/KEY`, with the slashes in KEY escaped. */
function runOf({ entry, state, fence }) {
  const marker = fromBase64(entry.key);
  const path = boundOf(marker).slice(RECORDS.length);
  const cut = path.lastIndexOf("/");
  const text = textOf(fromBase64(entry.value));
  return {
    entry,
    marker,
    fence,
    text,
    record: JSON.parse(text),
    isFailed: state === "RUN_STATE_FAILED",
    job: bytesAt(path.slice(0, Math.max(cut, 0))),
    key: bytesAt(path.slice(cut + 1).replaceAll("%2F", "/").replaceAll("%25", "%")),
  };
}

const field = (text) => (text ? name(bytesOf(String(text))) : "–");

function row(run, changed) {
  const { marker, job, key, record, isFailed, fence } = run;
  const started = new Date(record.at);
  const button = (text, action) => h("button", { type: "button", onclick: () => action(run).then(changed) }, text);
  const mayCheck = !fence || may("LOCK", ofKey(fromBase64(fence.lock)));
  return {
    key: run.entry.key,
    cells: [
      [h("a", { href: linkToKey(encode(marker)) }, name(job)), h("p.soft.mono", null, name(key))],
      field(record.caller),
      [
        h("span.nowrap", null, h("span.dot.bad"), isFailed ? "failed" : "crashed"),
        h("p.soft", null, isFailed ? field(record.error) : "Its process died or lost its lock."),
      ],
      [
        started > 0 && h("span", { title: clock(started) }, `${duration(Date.now() - started)} ago`),
        h("p.soft", null, field(record.by)),
      ],
      mayChangeKey(marker) && mayCheck
        ? h("span.actions", null, button("Settle", settle), button("Repeat", repeat))
        : "–",
    ],
  };
}

// -- Resolving a run, with the same record and the same condition as `kvraft runs settle` and `kvraft runs repeat`

const subjectOf = ({ job, key }) => [name(job), " ", name(key)];
const conflict = () => "the run has just finished, started again or been resolved";

function settle(run) {
  let typed = mine("answer").find(({ key }) => key === run.entry.key);
  const answer = h("textarea.short", { key: "answer", id: "answer", spellcheck: "false", rows: 3 });
  const check = () => {
    const error = answerError(answer.value);
    answer.setCustomValidity(error ? `This is not valid JSON: ${error}` : "");
  };
  answer.value = typed?.text ?? "null";
  answer.oninput = () => {
    typed ??= keep("answer", { key: run.entry.key });
    amend(typed, { text: answer.value });
    check();
  };
  check();
  const prepare = () => [
    h("p", { key: "text" }, "This marks the run as done. Settle it only if you know that its work took effect."),
    h("label", { key: "label", for: "answer" }, "The result that later calls with this key receive, as JSON"),
    answer,
  ];
  const act = async (send) => {
    await send(replacement(run, settled(membersOf(run.text), answer.value)));
    if (typed) discard(typed);
    return "The run is settled.";
  };
  return perform(subjectOf(run), { verbs: ["Settle", "Settling", "settled"], conflict }, prepare, act);
}

function answerError(text) {
  let isFinite = true;
  const error = jsonError(text);
  if (!error) JSON.parse(text, (_, value) => (isFinite &&= Math.abs(value) !== Infinity || typeof value !== "number"));
  return error ?? (isFinite ? null : "a number is too large");
}

/** Change a run's record to "done". The client needs the Python type of the answer to trust it as complete. */
function settled(members, text) {
  const answer = oneLine(text, "");
  members.set("state", '"done"').delete("error");
  if (answer === "null") return members;
  const types = { "{": "dict", "[": "list", '"': "str", t: "bool", f: "bool" };
  const type = types[answer[0]] ?? (/[.eE]/.test(answer) ? "float" : "int");
  return members.set("answer_type", `"${type}"`).set("answer", answer);
}

function repeat(run) {
  const text = "The next call with this key does the work again. Repeat the run only if you know that it had no effect.";
  const act = async (send) => {
    await send(replacement(run, membersOf(run.text).set("state", '"again"')));
    return "The next call will run it again.";
  };
  const prepare = () => h("p", { key: "text" }, text);
  return perform(subjectOf(run), { verbs: ["Repeat", "Marking", "marked for a repeat"], conflict }, prepare, act);
}

/** Return the mutation that replaces a run's record, if it is unchanged and the run's process has lost its lock. */
function replacement({ entry, fence }, members) {
  const parts = [equals(entry.key, "TARGET_MOD_REVISION", entry.modRevision)];
  if (fence) parts.push({ not: equals(fence.lock, "TARGET_FENCE", fence.token) });
  const put = { key: entry.key, value: toBase64(bytesOf(objectOf(members))) };
  const isPermanent = members.get("permanent") === "true" && members.get("state") === '"done"';
  if (!isPermanent) put.ttlMs = KEEP_MS;
  return rpc("KVService/Txn", { condition: { all: { parts } }, then: [{ put }] });
}
