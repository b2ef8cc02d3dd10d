// The Locks view: the holders and waiters of each lock, and the keys on which clients take turns.

import { isAdmin, partial } from "./access.js";
import { call } from "./api.js";
import { h, name, show } from "./dom.js";
import { revoke } from "./leases.js";
import { AFTER_OWN, isOwn, ofPrefix } from "./ranges.js";
import { bytesOf, count, decode, duration, fromBase64, number, toBase64 } from "./text.js";
import { filter, linkToLease, loadPages, more, ownSwitch, refresh, showsOwn } from "./view.js";

const EVERY_MS = 2000;
const PAGE = 100;
/** Number of the node's pages that are loaded and sorted for each page that is shown. */
const SORTED_PAGES = 4;
/** Number of contended locks whose wait chains are loaded. */
const CHAINS = 500;

export function locks(view, given, signal) {
  const prefix = decode(given.prefix ?? "");
  const isShown = (each) => showsOwn(given) || !isOwn(fromBase64(each.name));
  let pages = 1;
  const page = async (after) => {
    const request = { prefix: toBase64(prefix), after };
    const { locks: rows = [], more: hasMore } = await call("LockService/List", request, signal);
    const next = !hasMore ? undefined : isShown(rows.at(-1)) ? rows.at(-1).name : AFTER_OWN;
    return { rows: rows.filter(isShown), next };
  };
  const free = (leaseId, held) => revoke(leaseId, held).then(again);
  const load = async () => {
    const found = await loadPages(pages * SORTED_PAGES, page);
    const chains = found.rows.some(waitsElsewhere) ? await waitChains(signal) : new Map();
    return { ...found, chains, turns: await loadTurns(prefix, isShown, signal) };
  };
  const draw = ({ rows, next, chains, turns }) =>
    show(
      view,
      h("h1", { key: "title" }, "Locks"),
      h("div.tools", { key: "tools" }, filter("locks", given), ownSwitch("locks", given, "locks")),
      partial("SEE", ofPrefix(prefix), "locks"),
      next && h("p.note", { key: "cut" }, `Only the first ${count(rows.length, "lock")} by name were compared.`),
      rows.length
        ? h(
            "ul.locks",
            { key: "locks" },
            rows
              .sort(byTrouble)
              .slice(0, pages * PAGE)
              .map((each) => lock(each, chains.get(each.name), free)),
          )
        : h("p.empty", { key: "none" }, given.prefix ? "No lock in use has this prefix." : "No lock is in use."),
      more(rows.length > pages * PAGE ? true : next, () => {
        pages += 1;
        again();
      }),
      turns.rows.length > 0 && hotKeys(turns),
    );
  const again = refresh(signal, EVERY_MS, load, draw);
}

/** Return the first keys that have turns. A node that is too old for turns lists its locks instead. */
async function loadTurns(prefix, isShown, signal) {
  const request = { prefix: toBase64(prefix), turns: true, limit: PAGE };
  const { locks: rows = [], more: hasMore } = await call("LockService/List", request, signal);
  const isTurn = ({ holders = [], waiters = [] }) => (holders[0] ?? waiters[0]).mode === "LOCK_MODE_TURN";
  return { rows: rows.filter(isTurn).filter(isShown), hasMore };
}

const hotKeys = ({ rows, hasMore }) =>
  h(
    "section",
    { key: "turns" },
    h("h2", null, "Turns on hot keys"),
    h("p.soft", null, "Writers take turns on these keys. A turn lasts at most a second, and blocks no write."),
    h(
      "ul.locks.turns",
      null,
      rows.map((each) =>
        h(
          "li.lock",
          { key: each.name },
          h(
            "h2",
            null,
            name(fromBase64(each.name)),
            h(
              "span.actions",
              null,
              each.waiterCount && h("span.badge", null, `${count(each.waiterCount)} waiting`),
              h("span.badge", null, "turn"),
            ),
          ),
        ),
      ),
    ),
    hasMore && h("p.note", null, `Only the first ${count(PAGE, "key")} are shown.`),
  );

const isOverdue = ({ ageMs, maxHoldMs }) => maxHoldMs !== undefined && number(ageMs) > number(maxHoldMs);

/** Return what makes a lock troublesome, most important first: an overdue holder, the longest wait, the longest hold. */
const troubleOf = ({ holders = [], waiters = [] }) => [
  Number(holders.some(isOverdue)),
  Number(waiters.length > 0),
  number(waiters[0]?.ageMs),
  number(holders[0]?.ageMs),
];

function byTrouble(one, other) {
  const mine = troubleOf(one);
  return troubleOf(other).map((value, at) => value - mine[at]).find(Boolean) ?? 0;
}

function lock(each, chain, free) {
  const { holders = [], waiters = [] } = each;
  const left =
    number(each.holderCount) + number(each.waiterCount) - holders.length - waiters.length;
  const mode = (holders[0] ?? waiters[0])?.mode ?? "";
  return h(
    "li.lock",
    { key: each.name },
    h("h2", null, name(fromBase64(each.name)), badges(mode, each)),
    h(
      "ol.places",
      null,
      holders.map((place) =>
        h(
          "li.holds",
          { key: place.place },
          h("span.who", null, owner(place)),
          h(
            isOverdue(place) ? "span.said" : "span",
            null,
            `has held it for ${duration(place.ageMs)}`,
            isOverdue(place) && `, more than its limit of ${duration(place.maxHoldMs)}`,
          ),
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
          h("span.soft", null, blocker(each, index, chain)),
          lease(place),
        ),
      ),
    ),
    left > 0 && h("p.soft", null, `and ${count(left)} more`),
  );
}

/** Return whether a lock has room for its first waiter, whose request then waits for another of its locks. */
function waitsElsewhere({ holders = [], waiters: [first] = [], holderCount, capacity }) {
  if (!first || !holders.length) return Boolean(first);
  if (first.mode === "LOCK_MODE_COUNTED") return number(holderCount) < capacity;
  return first.mode === "LOCK_MODE_SHARED" && holders[0].mode === first.mode;
}

/** Return the wait chain of each lock: its first waiter, that waiter's blocker, and so on. */
async function waitChains(signal) {
  const { locks: rows = [] } = await call("ClusterService/Contention", { limit: CHAINS }, signal);
  return new Map(rows.map((row) => [row.name, row.blockers]));
}

/** Say what blocks a waiter: the previous waiter, the holders, or a request for another lock. */
function blocker(each, index, chain = []) {
  const { holders, waiters, holderCount } = each;
  if (index > 0) return ["behind ", owner(waiters[index - 1])];
  if (waitsElsewhere(each)) return [chain.length > 1 && ["behind ", name(bytesOf(chain[1])), ", "], "for another lock"];
  return ["behind ", owner(holders[0]), number(holderCount) > 1 && ` and ${count(holderCount - 1)} more`];
}

const badges = (mode, each) =>
  h(
    "span.actions",
    null,
    each.holders?.some(isOverdue) && h("span.badge.toned.bad", null, "held too long"),
    each.waiterCount && h("span.badge.toned.warn", null, `${count(each.waiterCount)} waiting`),
    h("span.badge", null, modeOf(mode, each)),
  );

function modeOf(mode, { capacity, holderCount }) {
  if (mode === "LOCK_MODE_COUNTED") return `${number(holderCount)} of ${capacity} permits`;
  return mode === "LOCK_MODE_SHARED" ? "shared" : "exclusive";
}

const owner = (place) => (place.owner ? name(fromBase64(place.owner)) : `place ${place.place}`);
const lease = (place, free) =>
  h(
    "span.actions",
    null,
    free && isAdmin() && h("button", { type: "button", onclick: free }, "Free"),
    h("a", { href: linkToLease(place.leaseId) }, "lease"),
  );
