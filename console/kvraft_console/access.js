// The user who is logged in, and that user's rights. The node enforces the rights; the console only avoids
// offering what the node would refuse.

import { call } from "./api.js";
import { h } from "./dom.js";
import { EVERYTHING, covers, intersection, ofKey, ofTarget, union } from "./ranges.js";

/** The last response to WhoAmI. `isRejected` means that the node did not accept the tab's token. */
export const session = { mode: "ACCESS_MODE_OFF", user: "", grants: [], isRejected: false };

/** Ask the node who the user is, and return whether the user or the rights have changed. */
export async function identify(signal) {
  const before = JSON.stringify(session);
  try {
    const { mode, user = "", grants = [] } = await call("AccessService/WhoAmI", {}, signal);
    Object.assign(session, { mode, user, grants, isRejected: false });
  } catch (problem) {
    if (problem.status !== 401) throw problem;
    Object.assign(session, { mode: "ACCESS_MODE_ON", user: "", grants: [], isRejected: true });
  }
  return JSON.stringify(session) !== before;
}

const isEnforced = () => session.mode === "ACCESS_MODE_ON";
export const needsLogin = () => isEnforced() && !session.user;
export const isAdmin = () => !isEnforced() || session.grants.some(({ verb }) => verb === "VERB_ADMIN");

/** The verbs that give each right. A user sees the locks that it may take. */
const VERBS = { READ: ["READ"], WRITE: ["WRITE"], LOCK: ["LOCK"], SEE: ["SEE", "LOCK"] };

/** Return the part of the set `wanted` for which the user has a right: "READ", "WRITE", "LOCK" or "SEE". */
export function granted(right, wanted = EVERYTHING) {
  if (isAdmin()) return wanted;
  const grants = session.grants.filter(({ verb }) => VERBS[right].includes(verb.replace("VERB_", "")));
  return intersection(union(grants.flatMap(ofTarget)), wanted);
}

/** Return whether the user has a right for all of a set. */
export const may = (right, wanted) => covers(granted(right, wanted), wanted);

/** Return whether the user may change a set of keys. The console's writes have conditions, which read. */
export const mayChange = (wanted) => may("READ", wanted) && may("WRITE", wanted);
export const mayChangeKey = (bytes) => mayChange(ofKey(bytes));

/** Render a note if a list lacks the names for which the user has no right. */
export const partial = (right, wanted, what) =>
  !may(right, wanted) &&
  h("p.note", { key: "partial" }, `Only the ${what} that ${session.user} may ${right.toLowerCase()} are shown.`);
