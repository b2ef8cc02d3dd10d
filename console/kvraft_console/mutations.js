// Sending a mutation at most once, and learning its outcome. Only the store's response to the mutation's own
// idempotency key proves that the mutation was applied; the stored value proves nothing.

import { session } from "./access.js";
import { Problem, ask, call, connection, pause, token } from "./api.js";
import { isMine } from "./drafts.js";
import { bytesOf, hex, toBase64 } from "./text.js";

/** How long a mutation waits for a quorum before it is sent. An election takes a second or two. */
const QUORUM_MS = 10_000;
/** How long a mutation is sent again. After that time, the console cancels it unless it was applied. */
const RETRY_MS = 20_000;
/** For how long the store certainly remembers an idempotency key: ten minutes, less a margin. */
const REMEMBERED_MS = 9 * 60_000;
const PAUSE_MS = 300;
const RESOLVE_PAUSE_MS = 1000;
/** The reasons of failures that a retry may not meet. */
const TRANSIENT = new Set([
  "SILENT",
  "GATEWAY",
  "NO_QUORUM",
  "NOT_LEADER",
  "SHUTTING_DOWN",
  "OVERLOAD",
  "DEADLINE",
  "UNKNOWN_RESULT",
]);
/** The reasons for which the store will not reveal an outcome. */
const CONCEALED = new Set(["PERMISSION_DENIED", "OTHER_CLUSTER"]);
const AFTER_ALL_LEASES = "9223372036854775806";

// -- The mutations. Each is a function that sends one attempt with an idempotency key, and returns the response

const identityOf = (id) => ({ idempotencyKey: toBase64(bytesOf(id)) });

/** A mutating RPC, such as `LeaseService/Revoke`. */
export const rpc = (method, request) => (id) => call(method, { ...request, identity: identityOf(id) });

export const KEEP_LEASE = "keep_lease=true";

/**
 * A put, if the key still has the revision of `entry`, or is absent if that is null. `lease` is the query parameter
 * that chooses the key's lease, or "" for none. By default, the key keeps its lease.
 */
export const put = (key, entry, body, lease = entry ? KEEP_LEASE : "") =>
  conditional(`/v1/kv?key=${key}${lease && `&${lease}`}`, entry, { method: "PUT", body });

/** A delete, if the key still has the revision of `entry`. */
export const remove = (key, entry) => conditional(`/v1/kv?key=${key}`, entry, { method: "DELETE" });

const conditional = (path, entry, options) => (id) => {
  const condition = entry ? { "If-Match": `"${entry.revision}"` } : { "If-None-Match": "*" };
  return ask(path, { ...options, headers: { ...condition, "Idempotency-Key": id } });
};

// -- Outcomes

export const isConflict = ({ reason, outcome }) => reason === "CONDITION_FALSE" && outcome !== "UNKNOWN";

const withOutcome = ({ message, reason, more }, outcome) => new Problem({ ...more, detail: message, reason, outcome });

/** Return a response, unless it reports a false condition. */
function applied(response) {
  if (!response?.unmet) return response;
  const detail = "somebody has changed the data meanwhile";
  throw new Problem({ detail, reason: "CONDITION_FALSE", outcome: "NOT_APPLIED", unmet: response.unmet });
}

/**
 * Wait until the node has a quorum, or throw a Problem. A node cannot say that a write with an idempotency key was not
 * applied, because a proxy may have sent it elsewhere first. A write that was never sent needs no such proof.
 * `waiting` is called with each error before a retry.
 */
export async function awaitQuorum(waiting) {
  const deadline = Date.now() + QUORUM_MS;
  for (;;) {
    try {
      // This read is linearizable, needs no right, and finds nothing.
      return await call("LeaseService/List", { after: AFTER_ALL_LEASES });
    } catch (problem) {
      if (!TRANSIENT.has(problem.reason) || Date.now() > deadline) throw withOutcome(problem, "NOT_APPLIED");
      waiting(problem);
      await pause(PAUSE_MS);
    }
  }
}

/** Return a new idempotency key, with all that determines where and for how long the store remembers it. */
export const newRequest = () => ({
  id: Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => hex(byte)).join(""),
  user: session.user,
  mode: session.mode,
  cluster: connection.clusterId,
  at: Date.now(),
});

/**
 * Send `mutation` until its outcome is known. Returns the response if it was applied, and otherwise throws a Problem.
 * `waiting` and `doubting` are called with each error: while the mutation is retried, and while it is being resolved.
 */
export async function settle(request, mutation, { waiting, doubting }) {
  const credential = token();
  for (let isFirst = true; ; isFirst = false) {
    try {
      return applied(await mutation(request.id));
    } catch (problem) {
      if (!(problem instanceof Problem) || (isFirst && problem.outcome !== "UNKNOWN")) throw problem;
      const mayPass = TRANSIENT.has(problem.reason) && Date.now() - request.at < RETRY_MS;
      if (mayPass) {
        waiting(problem);
        await pause(PAUSE_MS);
      }
      if (!mayPass || token() !== credential) return resolve(request, problem, doubting);
    }
  }
}

/**
 * Ask the store for the outcome of a request whose response is missing because of the Problem `cause`. The question
 * also cancels a request that has not arrived. Returns and throws like `settle`.
 */
export async function resolve(request, cause, doubting) {
  for (; ; await pause(RESOLVE_PAUSE_MS)) {
    if (!isMine(request)) continue; // each user has its own idempotency keys
    let stored, caller;
    try {
      stored = await call("SessionService/Resolve", { identity: identityOf(request.id) });
      caller = await call("AccessService/WhoAmI");
    } catch (problem) {
      if (CONCEALED.has(problem.reason) || !isRemembered(request)) throw withOutcome(problem, "UNKNOWN");
      doubting(problem);
      continue;
    }
    try {
      return responseIn(stored, cause);
    } catch (problem) {
      // A key that is forgotten, or looked up among another caller's keys, appears never to have arrived.
      const { user = "", mode } = caller;
      const isSame = user === request.user && mode === request.mode && connection.clusterId === request.cluster;
      if (isSame && isRemembered(request)) throw withOutcome(problem, "NOT_APPLIED");
      throw new Problem({ detail: "the store may no longer find the request", outcome: "UNKNOWN" });
    }
  }
}

const isRemembered = ({ at }) => Date.now() >= at && Date.now() - at < REMEMBERED_MS;

function responseIn(stored, cause) {
  if (!stored.answered) throw cause;
  if (stored.refused) throw new Problem({ detail: stored.refused.message, reason: stored.refused.reason });
  return applied(stored.put ?? stored.delete ?? stored.txn ?? stored.revoke ?? stored);
}
