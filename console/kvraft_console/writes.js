// The user's writes, from their start until the user dismisses their outcome, and the bar that shows them.
//
// A write is `{ id, subject, verbs, request, text, end }`. `verbs` is like ["Save", "Saving", "saved"]. `end` is
// missing while the write is pending, and then "APPLIED", "CONFLICT", "NOT_APPLIED" or "UNKNOWN".

import { Problem, outcomeOf } from "./api.js";
import { h, show } from "./dom.js";
import { all, amend, discard, isMine, keep, mine, onChange } from "./drafts.js";
import { awaitQuorum, isConflict, newRequest, resolve, settle } from "./mutations.js";

const capitalized = (text) => text[0].toUpperCase() + text.slice(1);

/**
 * Start a write, and return its record. `act(send)` returns the message of success, or nothing for the default, and
 * throws a Problem on failure. `send(mutation)` settles one of the mutations of mutations.js. A write that sends
 * several has `isBatch`. `conflict(unmet)` describes a false condition.
 */
export function begin({ subject, verbs, isBatch, conflict }, act) {
  for (const each of mine("write")) if (each.end === "APPLIED") discard(each);
  const write = keep("write", { id: newRequest().id, subject, verbs, isBatch, text: `${verbs[1]}…` });
  const { waiting, doubting } = progressOf(write);
  const send = (mutation) => {
    if (!isMine(write)) throw new Problem({ detail: "the login has ended" });
    amend(write, { request: newRequest() });
    return settle(write.request, mutation, { waiting, doubting });
  };
  finish(write, awaitQuorum(waiting).then(() => act(send)), conflict);
  return write;
}

function progressOf(write) {
  const [, doing, done] = write.verbs;
  const tell = (text) => text !== write.text && amend(write, { text });
  return {
    waiting: ({ message }) => tell(`Still ${doing.toLowerCase()}: ${message}. Trying again.`),
    doubting: ({ message }) => tell(`It is unknown whether it was ${done}: ${message}. Still checking.`),
  };
}

async function finish(write, work, conflict) {
  const [, , done] = write.verbs;
  try {
    amend(write, { end: "APPLIED", text: (await work) ?? `${capitalized(done)}.` });
  } catch (problem) {
    if (!(problem instanceof Problem)) throw problem;
    if (isConflict(problem) && conflict) problem.message = conflict(problem.more.unmet);
    const end = isConflict(problem) ? "CONFLICT" : problem.outcome === "UNKNOWN" ? "UNKNOWN" : "NOT_APPLIED";
    amend(write, { end, text: outcomeOf(problem, done) });
  }
}

/** Learn the outcomes of the writes that a reload has interrupted. Call this once, when the user is known. */
export function resumeWrites() {
  for (const write of all("write")) if (!write.end) finish(write, outcomeAfterReload(write));
}

async function outcomeAfterReload(write) {
  const detail = "the page was reloaded during the request";
  if (!write.request) throw new Problem({ detail });
  if (write.isBatch) throw new Problem({ detail, outcome: "UNKNOWN" });
  await resolve(write.request, new Problem({ detail }), progressOf(write).doubting);
}

export const writeOf = (id) => all("write").find((each) => each.id === id);

/** Wait until a write has ended. */
export function ended(write) {
  const listening = new AbortController();
  return new Promise((resolve) => {
    const check = () => write.end && resolve();
    onChange(listening.signal, check);
    check();
  }).then(() => listening.abort());
}

// -- The bar

/** The functions that each return the ID of a write which the open view or dialog reports itself. */
const inPlace = new Set();

/** Leave the write whose ID `shown()` returns out of the bar, until `signal` aborts. */
export function reportInPlace(signal, shown) {
  inPlace.add(shown);
  drawWrites();
  signal.addEventListener("abort", () => {
    inPlace.delete(shown);
    drawWrites();
  });
}

export function drawWrites() {
  const elsewhere = new Set([...inPlace].map((shown) => shown()));
  const line = (write) =>
    h(
      "p",
      { key: write.id },
      h(`span.dot.${!write.end ? "warn" : write.end === "APPLIED" ? "good" : "bad"}`),
      h("span", null, h("bdi.name", null, write.subject), " ", write.text),
      write.end && h("button", { type: "button", onclick: () => discard(write) }, "Dismiss"),
    );
  show(document.getElementById("writes"), mine("write").filter(({ id }) => !elsewhere.has(id)).map(line));
}

onChange(undefined, drawWrites);

export const hasPendingWrites = () => mine("write").some(({ end }) => !end);
