// The tab's unfinished work: edits, typed answers and writes. Each record belongs to one user, and survives
// navigation, a reload and an expired login.

import { needsLogin, session } from "./access.js";

const PLACE = "kvraft-drafts";
/** If the records exceed the browser's quota, those with more characters than this stay in memory only. */
const LARGE = 100_000;

let records = JSON.parse(sessionStorage.getItem(PLACE))?.records ?? [];

/** Fires `change` after each change of a record, with that record as its `detail`. */
const drafts = new EventTarget();

function changed(record) {
  const texts = records.map((each) => JSON.stringify(each));
  for (const kept of [texts, texts.filter((text) => text.length <= LARGE), []]) {
    try {
      sessionStorage.setItem(PLACE, `{"records":[${kept}]}`);
      break;
    } catch {
      sessionStorage.removeItem(PLACE);
    }
  }
  drafts.dispatchEvent(new CustomEvent("change", { detail: record }));
}

export const isMine = ({ user }) => user === session.user && !needsLogin();

/** Return all users' records of a kind, oldest first. Only `mine` may be shown. */
export const all = (kind) => records.filter((each) => each.kind === kind);
export const mine = (kind) => all(kind).filter(isMine);

/** Add a record of the current user, and return it. Its fields are JSON data. */
export function keep(kind, fields) {
  const record = { kind, user: session.user, ...fields };
  records.push(record);
  changed(record);
  return record;
}

export function amend(record, news) {
  Object.assign(record, news);
  changed(record);
}

export function discard(record) {
  records = records.filter((each) => each !== record);
  changed(record);
}

export function discardAll() {
  for (const record of records) discard(record);
}

/** Call `listener` with each changed record, until `signal` aborts. */
export const onChange = (signal, listener) =>
  drafts.addEventListener("change", ({ detail }) => listener(detail), { signal });
