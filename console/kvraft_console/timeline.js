// The changes of a set of keys, newest first: new changes are added at the front, and older ones on request.

import { call, ofRpc } from "./api.js";
import { h } from "./dom.js";
import { keyRange } from "./ranges.js";
import { clock, count, duration, fromBase64, number } from "./text.js";

export class Timeline {
  /** The changes, as `{ id, key, revision, at, user, cause, entry, previous }`. A delete has no entry. */
  changes = [];
  /** The position of the next older change; undefined if the node's history has no older one. */
  next;
  /** The node's first response, or a later one that reached the end of the history. */
  oldest = null;
  #request;
  #page;
  #wanted;
  #through;

  /** `page` changes are loaded at a time. Values above `maxValueBytes` are omitted. */
  constructor(ranges, page, maxValueBytes) {
    this.#request = { ranges: ranges.map(keyRange), maxValueBytes };
    this.#page = this.#wanted = page;
  }

  get isLoaded() {
    return this.oldest !== null;
  }

  /** Make the next update load a further page of older changes. */
  extend() {
    this.#wanted = this.changes.length + this.#page;
  }

  /** Load the changes since the last update, and any older ones that were requested. Returns the number of new ones. */
  async update(signal) {
    const news = await this.#search({ afterRevision: this.#through }, this.#wanted, signal);
    const isComplete = !news.next && number(news.last.oldestRevision) <= number(this.#through) + 1;
    this.#through = news.through;
    if (this.isLoaded && isComplete) this.changes = [...news.changes, ...this.changes];
    else Object.assign(this, { changes: news.changes, next: news.next, oldest: news.last });
    if (this.changes.length > this.#wanted) {
      this.changes = this.changes.slice(0, this.#wanted);
      this.next = this.changes.at(-1).position;
    } else if (this.next && this.changes.length < this.#wanted) {
      const older = await this.#search({ position: this.next }, this.#wanted - this.changes.length, signal);
      Object.assign(this, { changes: [...this.changes, ...older.changes], next: older.next, oldest: older.last });
    }
    return news.changes.length;
  }

  /** Search backwards until `limit` changes are found. The node searches only a part of its history per call. */
  async #search(given, limit, signal) {
    const found = { changes: [], next: given.position };
    do {
      const request = { ...this.#request, ...given, position: found.next, limit: limit - found.changes.length };
      found.last = await call("WatchService/History", request, signal);
      found.through ??= found.last.header.revision;
      found.changes.push(...(found.last.events ?? []).map(changeOf));
      found.next = found.last.next;
    } while (found.next && found.changes.length < limit);
    return found;
  }

  /** Return a sentence that says how far back the node's history reaches. */
  get end() {
    const { oldestRevision, oldestTimeMs } = this.oldest;
    if (number(oldestRevision) <= FIRST_CHANGE) return "The history reaches back to the creation of the store.";
    const time = oldestTimeMs ? ` (${clock(new Date(number(oldestTimeMs)))})` : "";
    return `The history ends at revision ${count(oldestRevision)}${time}. Older changes are no longer kept.`;
  }
}

/** The revision of a store's first change. Revision 1 is the empty store. */
const FIRST_CHANGE = 2;

const changeOf = ({ type, cause, entry, previous, timeMs, user }) => ({
  id: `${entry.modRevision} ${entry.key}`,
  position: { revision: entry.modRevision, key: entry.key },
  key: fromBase64(entry.key),
  revision: entry.modRevision,
  at: timeMs ? new Date(number(timeMs)) : null,
  user,
  cause,
  entry: type === "EVENT_TYPE_PUT" ? ofRpc(entry) : null,
  previous: previous ? ofRpc(previous) : null,
});

export const CAUSES = {
  CAUSE_EXPIRED: "its lease expired",
  CAUSE_REVOKED: "its lease was revoked",
  CAUSE_FENCED: "with a fencing token",
};

/** Render the time of a change by the leader's clock. The changes in the data of early releases have none. */
export const timeOf = ({ at }) =>
  at
    ? h("time", { datetime: at.toISOString(), title: `${duration(Date.now() - at)} ago` }, clock(at))
    : h("span.soft", { title: "The change has no recorded time" }, "–");
