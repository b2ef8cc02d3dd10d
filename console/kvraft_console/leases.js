// The Leases view: each lease's user and remaining time, its keys and locks, and revocation.

import { isAdmin, may, partial, session } from "./access.js";
import { perform } from "./actions.js";
import { Problem, call } from "./api.js";
import { h, name, reveal, show, table } from "./dom.js";
import { rpc } from "./mutations.js";
import { EVERYTHING } from "./ranges.js";
import { bytesOf, count, decode, duration, encode, fromBase64, number, percent, textOf, toBase64 } from "./text.js";
import { filter, linkTo, linkToKey, loadPages, more, refresh } from "./view.js";

const EVERY_MS = 2000;
const PAGE = 100;
/** Maximum number of locks listed in a table cell. */
const FEW = 3;
/** Maximum number of keys listed for a lease. Laying out all 10,000 possible keys would take seconds. */
const MANY = 500;
/** Number of concurrent revocations. A browser opens six connections to a node, and the view needs one. */
const REVOKED_AT_ONCE = 5;

/** Return a function that loads a page of leases, only those of `user` unless it is empty. */
const pageOf = (user, limit, signal) => async (after) => {
  const answer = await call("LeaseService/List", { limit, after, user: user || undefined }, signal);
  const rows = answer.leases ?? [];
  return { rows, next: answer.more ? rows.at(-1).leaseId : undefined };
};

export function leases(view, given, signal) {
  let pages = 1;
  let places = { at: -Infinity };
  const user = textOf(decode(given.user ?? "")) ?? given.user;
  const page = pageOf(user, PAGE, signal);
  const ask = async () => {
    if (Date.now() - places.at > SEARCH_MS) places = await search(signal);
    return { chosen: await describe(given.lease, signal), ...(await loadPages(pages, page)) };
  };
  const ending = (action) => async () => {
    await action();
    places.at = -Infinity;
    again();
  };
  const end = ending(() => revoke(given.lease));
  const endAll = ending(() => revokeAll(user));
  let isOpening = Boolean(given.lease);
  const draw = ({ chosen, rows, next }) => {
    show(
      view,
      h("h1", { key: "title" }, "Leases"),
      h(
        "div.tools",
        { key: "tools" },
        filter("leases", given, "user", "User"),
        user &&
          rows.length > 0 &&
          isAdmin() &&
          h("button", { key: "all", type: "button", onclick: endAll }, "Revoke all"),
      ),
      partial("SEE", EVERYTHING, "leases, keys and locks"),
      given.lease &&
        h("section.panel", { key: "chosen", tabindex: -1 }, one(given, chosen, places, end)),
      rows.length
        ? all(rows, given, places)
        : h("p.empty", { key: "none" }, user ? "This user has no leases." : "There are no leases."),
      more(next, () => {
        pages += 1;
        again();
      }),
    );
    if (isOpening) reveal(view.querySelector(".panel"));
    isOpening = false;
  };
  const again = refresh(signal, EVERY_MS, ask, draw);
}

function one({ lease: id, user }, lease, places, end) {
  const close = h("a.button", { href: linkTo("leases", { user }) }, "Close");
  const title = (...buttons) =>
    h("div.title", { key: "title" }, h("h2", null, `Lease ${id}`), buttons);
  const gone = "This lease has expired or was revoked, and its keys are deleted.";
  if (!lease) return [title(close), h("p", { key: "end" }, gone)];
  const ends = dependents(lease, places);
  const text = `Expires in ${duration(lease.remainingMs)} unless it is renewed. Expiry ${ends.effect}.`;
  return [
    title(isAdmin() && h("button", { type: "button", onclick: end }, "Revoke"), close),
    lease.user && h("p", { key: "user" }, "Created by ", userOf(lease)),
    h("p", { key: "end" }, text),
    namesOf(ends, ({ bytes, href, badge }) => h("a", { href }, name(bytes), badgeOf(badge))),
  ];
}

const userOf = ({ user, userRemoved }) =>
  user
    ? [
        h("a", { href: linkTo("leases", { user: encode(bytesOf(user)) }) }, name(bytesOf(user))),
        badgeOf(userRemoved && "removed"),
      ]
    : "–";

const all = (rows, given, { found }) =>
  table(
    ["Lease", "User", "Expires in", "Keys", "Locks"],
    rows.map((lease) => {
      const { leaseId, remainingMs, ttlMs, keys } = lease;
      const left = percent(remainingMs, ttlMs);
      return {
        key: leaseId,
        chosen: leaseId === given.lease,
        cells: [
          h("a.mono", { href: linkTo("leases", { user: given.user, lease: leaseId }) }, leaseId),
          userOf(lease),
          [
            duration(remainingMs),
            h("span.soft", null, ` of ${duration(ttlMs)}`),
            h("progress", { max: 100, value: left, "aria-label": `${left} % left` }),
          ],
          count(keys),
          locksOf(found.get(leaseId) ?? []),
        ],
      };
    }),
  );

const locksOf = (places) =>
  places.length === 0
    ? "–"
    : [
        places
          .slice(0, FEW)
          .map(({ lock, isHeld }, index) => [
            index > 0 && ", ",
            !isHeld && h("span.soft", null, "waits for "),
            h("a", { href: linkToLock(lock) }, name(lock)),
          ]),
        places.length > FEW && ` and ${count(places.length - FEW)} more`,
      ];

// -- The keys and locks that depend on a lease

/** Return the lease's description, or null if the lease no longer exists. */
export async function describe(leaseId, signal) {
  if (!leaseId) return null;
  try {
    return await call("LeaseService/Describe", { leaseId }, signal);
  } catch (problem) {
    if (problem.reason === "LEASE_NOT_FOUND") return null;
    throw problem;
  }
}

/** Describe the effect of revoking a lease, and list the affected keys and locks as `{ bytes, href, badge }`. */
function dependents({ header, leaseId, keys = [], keyCount }, { found, isAll }) {
  const shown = keys.slice(0, MANY).map(fromBase64);
  const places = found.get(leaseId) ?? [];
  const held = places.filter((place) => place.isHeld).length;
  const effects = [
    number(keyCount) > 0 && `deletes ${count(keyCount, "key")}`,
    held > 0 && `frees ${count(held, "lock")}`,
    held < places.length && `cancels ${count(places.length - held, "waiting lock request")}`,
    (header.filtered || !may("SEE", EVERYTHING)) && `may affect keys or locks that ${session.user} may not see`,
    !isAll && "may affect locks that were not searched",
  ];
  return {
    effect: sentence.format(effects.filter(Boolean)) || "changes nothing else",
    names: [
      ...places.map(({ lock, isHeld }) => ({
        bytes: lock,
        href: linkToLock(lock),
        badge: isHeld ? "lock" : "queue",
      })),
      ...shown.map((key) => ({ bytes: key, href: linkToKey(encode(key)) })),
    ],
    left: number(keyCount) - shown.length,
    isHolder: held > 0,
    isAll,
  };
}

const sentence = new Intl.ListFormat("en");
const linkToLock = (lock) => linkTo("locks", { prefix: encode(lock) });

const namesOf = ({ names, left, isAll }, line) => [
  names.length > 0 &&
    h(
      "ul.names",
      { key: "names", tabindex: 0, "aria-label": "Keys and locks of the lease" },
      names.map((each) => h("li", null, line(each))),
    ),
  left > 0 && h("p.soft", { key: "left" }, `and ${count(left, "more key")}`),
  !isAll &&
    h(
      "p.soft",
      { key: "cut" },
      "Too many locks are in use to search them all, so this list may be incomplete.",
    ),
];

const badgeOf = (text) => text && h("span.badge", null, text);

// -- Finding a lease's locks. The store has no index by lease, so the view periodically scans the locks

const SEARCH_MS = 10_000;
const SEARCHED_PAGES = 10;
/** Maximum number of locks whose full queue is fetched. The list RPC returns only the first holders and waiters. */
const SEARCHED_QUEUES = 20;

/** Return the locks that each lease holds or waits for, and whether the scan was complete. */
async function search(signal) {
  const page = async (after) => {
    const answer = await call("LockService/List", { after }, signal);
    const rows = answer.locks ?? [];
    return { rows, next: answer.more ? rows.at(-1).name : undefined };
  };
  const { rows, next } = await loadPages(SEARCHED_PAGES, page);
  const long = rows.filter(isCut).slice(0, SEARCHED_QUEUES);
  const whole = await Promise.all(
    long.map(
      async (lock) => (await call("LockService/Describe", { name: lock.name }, signal)).lock,
    ),
  );
  const locks = [...rows.filter((lock) => !long.includes(lock)), ...whole.filter(Boolean)];
  const found = new Map();
  for (const lock of locks) {
    for (const { leaseId, token } of placesOf(lock)) {
      if (!found.has(leaseId)) found.set(leaseId, []);
      found.get(leaseId).push({ lock: fromBase64(lock.name), isHeld: number(token) > 0 });
    }
  }
  return { at: Date.now(), found, isAll: next === undefined && !locks.some(isCut) };
}

const placesOf = ({ holders = [], waiters = [] }) => [...holders, ...waiters];
const isCut = (lock) => placesOf(lock).length < number(lock.holderCount) + number(lock.waiterCount);

// -- Revoke

/** Revoke the leases of a user after confirmation. Leases that are granted after the preview remain. */
function revokeAll(user) {
  let rows;
  const prepare = async () => {
    ({ rows } = await loadPages(Infinity, pageOf(user)));
    if (!rows.length) throw new Problem({ detail: "the user has no leases" });
    const keys = rows.reduce((sum, lease) => sum + number(lease.keys), 0);
    const effect = `This revokes ${count(rows.length, "lease")}, deletes ${count(keys, "key")}`;
    return [
      h("p", { key: "effect" }, `${effect}, and frees the locks that the leases hold.`),
      h("p.soft", { key: "wait" }, "Make sure that the user's programs have stopped."),
    ];
  };
  const act = async (send) => {
    let [revoked, keys, failure] = [0, 0, null];
    const left = rows.values();
    const work = async () => {
      for (const { leaseId } of left) {
        if (failure) return;
        try {
          const { deleted } = await send(rpc("LeaseService/Revoke", { leaseId }));
          [revoked, keys] = [revoked + 1, keys + number(deleted)];
        } catch (problem) {
          if (problem.reason !== "LEASE_NOT_FOUND") failure = problem;
        }
      }
    };
    await Promise.all(Array.from({ length: REVOKED_AT_ONCE }, work));
    const done = `${count(revoked, "lease")} revoked, and ${count(keys, "key")} deleted`;
    if (!failure) return `${done}.`;
    failure.message += ` (so far ${done})`;
    throw failure;
  };
  const about = { verbs: ["Revoke", "Revoking", "completely revoked"], isBatch: true };
  return perform(["all leases of ", name(bytesOf(user))], about, prepare, act);
}

/**
 * Revoke a lease after confirmation. With `held` (`{ lock, token, owner }`), the lease is revoked only if it still
 * holds that lock.
 */
export function revoke(leaseId, held) {
  const prepare = async () => {
    const [lease, places] = await Promise.all([describe(leaseId), search()]);
    if (!lease) throw new Problem({ detail: "the lease no longer exists" });
    const ends = dependents(lease, places);
    const start = held
      ? [held.owner, ` holds it with lease ${leaseId}. Revoking the lease`]
      : "This";
    const wait = `The lease expires in ${duration(lease.remainingMs)} unless it is renewed.`;
    const warning =
      " Make sure that the holder has stopped: only fencing tokens and guarded prefixes can block its writes.";
    return [
      h("p", { key: "effect" }, start, ` ${ends.effect}${ends.names.length ? ":" : "."}`),
      namesOf(ends, ({ bytes, badge }) => [name(bytes), badgeOf(badge)]),
      h("p.soft", { key: "wait" }, wait, ends.isHolder && warning),
    ];
  };
  const act = async (send) => {
    const fences = held && [{ lock: toBase64(held.lock), token: held.token }];
    try {
      const { deleted } = await send(rpc("LeaseService/Revoke", { leaseId, fences }));
      return `Lease ${leaseId} is revoked, and ${count(deleted, "key")} deleted.`;
    } catch (problem) {
      if (problem.reason !== "STALE_FENCE") throw problem;
      throw new Problem({ detail: "this holder no longer holds the lock" });
    }
  };
  return held
    ? perform(name(held.lock), { verbs: ["Free", "Freeing", "freed"] }, prepare, act)
    : perform(`lease ${leaseId}`, { verbs: ["Revoke", "Revoking", "revoked"] }, prepare, act);
}
