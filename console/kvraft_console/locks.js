// The Locks view: the holders and waiters of each lock.

import { call } from "./api.js";
import { h, name, show } from "./dom.js";
import { revoke } from "./leases.js";
import { count, decode, duration, fromBase64, number, toBase64 } from "./text.js";
import { filter, linkToLease, loadPages, more, refresh } from "./view.js";

const EVERY_MS = 2000;
const PAGE = 100;

export function locks(view, given, signal) {
  const prefix = toBase64(decode(given.prefix ?? ""));
  let pages = 1;
  const page = async (after) => {
    const answer = await call("LockService/List", { prefix, limit: PAGE, after }, signal);
    const rows = answer.locks ?? [];
    return { rows, next: answer.more ? rows.at(-1).name : undefined };
  };
  const ask = () => loadPages(pages, page);
  const free = async (leaseId, held) => {
    await revoke(leaseId, held);
    again();
  };
  const draw = ({ rows, next }) =>
    show(
      view,
      h("h1", { key: "title" }, "Locks"),
      filter("locks", given.prefix),
      rows.length
        ? h(
            "ul.locks",
            { key: "locks" },
            rows.map((each) => lock(each, free)),
          )
        : h(
            "p.empty",
            { key: "none" },
            given.prefix ? "No lock in use has this prefix." : "No lock is in use.",
          ),
      more(next, () => {
        pages += 1;
        again();
      }),
    );
  const again = refresh(signal, EVERY_MS, ask, draw);
}

function lock(each, free) {
  const { holders = [], waiters = [] } = each;
  const left =
    number(each.holderCount) + number(each.waiterCount) - holders.length - waiters.length;
  const mode = (holders[0] ?? waiters[0])?.mode ?? "";
  return h(
    "li.lock",
    { key: each.name },
    h("h2", null, name(fromBase64(each.name)), h("span.badge", null, modeOf(mode, each))),
    h(
      "ol.places",
      null,
      holders.map((place) =>
        h(
          "li.holds",
          { key: place.place },
          h("span.who", null, owner(place)),
          h("span", null, `has held it for ${duration(place.ageMs)}`),
          h("span.soft", null, "token ", h("b", null, count(place.token))),
          lease(place, () =>
            free(place.leaseId, {
              lock: fromBase64(each.name),
              token: place.token,
              owner: owner(place),
            }),
          ),
        ),
      ),
      waiters.map((place, index) =>
        h(
          "li.waits",
          { key: place.place },
          h("span.who", null, owner(place)),
          h("span", null, `has waited for ${duration(place.ageMs)}`),
          h("span.soft", null, "behind ", blocker(holders, waiters, index)),
          lease(place),
        ),
      ),
    ),
    left > 0 && h("p.soft", null, `and ${count(left)} more`),
  );
}

/** Return what blocks a waiter: the previous waiter, or the holders if it is first in the queue. */
function blocker(holders, waiters, index) {
  if (index > 0) return owner(waiters[index - 1]);
  return holders.length
    ? [owner(holders[0]), holders.length > 1 && ` and ${holders.length - 1} more`]
    : "a grant";
}

function modeOf(mode, { capacity, holderCount }) {
  if (mode === "LOCK_MODE_COUNTED") return `${number(holderCount)} of ${capacity} permits`;
  return mode === "LOCK_MODE_SHARED" ? "shared" : "exclusive";
}

const owner = (place) => (place.owner ? name(fromBase64(place.owner)) : `place ${place.place}`);
const lease = (place, free) =>
  h(
    "span.actions",
    null,
    free && h("button", { type: "button", onclick: free }, "Free"),
    h("a", { href: linkToLease(place.leaseId) }, "lease"),
  );
