// Client for the node's HTTP API: requests, reading keys, the watch stream, and the connection state.

import { bytesOf, decode, fromBase64, toBase64 } from "./text.js";

// -- The API's base path, which has a prefix if a proxy serves the console under a subpath

const ROOT = new URL("..", import.meta.url).pathname.slice(0, -1);

// -- Sending a single HTTP request

/** Timeout of one HTTP request. */
const LIMIT_MS = 10_000;
/**
 * A browser opens at most six connections per host, across all windows. A request that has waited this long asks
 * the other windows to close their watch streams.
 */
const QUEUED_MS = 1000;
const CROWD = "kvraft-connections";
const asking = new BroadcastChannel(CROWD);
const hearing = new BroadcastChannel(CROWD);

/**
 * Return a controller that also aborts when any of `signals` aborts, until `release` is called. Many browsers lack
 * `AbortSignal.any`.
 */
function following(signals) {
  const controller = new AbortController();
  const end = () => controller.abort();
  for (const each of signals) {
    if (each.aborted) end();
    each.addEventListener("abort", end);
  }
  controller.release = () => signals.forEach((each) => each.removeEventListener("abort", end));
  return controller;
}

export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Send one request with a timeout, and return the response and its body text. */
async function attempt(path, options, signal) {
  const limit = following(signal ? [signal] : []);
  const timer = setTimeout(() => limit.abort(), LIMIT_MS);
  const queued = setInterval(() => asking.postMessage("room"), QUEUED_MS);
  try {
    const response = await fetch(ROOT + path, { ...options, signal: limit.signal });
    clearInterval(queued);
    return { response, text: await response.text() };
  } finally {
    clearTimeout(timer);
    clearInterval(queued);
    limit.release();
  }
}

// -- Connection state: an unresponsive node is polled every second

const RETRY_MS = 1000;

/**
 * Fires `change` when the node stops or resumes responding, and when the displayed data becomes stale or current.
 * `old` is null for current data, and otherwise `{ since }`: the time at which the data was last current, if known.
 */
export const connection = new EventTarget();
connection.lostAt = null;
connection.old = null;
connection.clusterName = "";
/** Requests carry the ID of the displayed cluster, so that a recreated cluster rejects them. */
connection.clusterId = null;

function turn(news) {
  Object.assign(connection, news);
  connection.dispatchEvent(new Event("change"));
}

/** Clear the stale-data flag, because the node can reach a quorum again. */
export const hasMajority = () => connection.old && turn({ old: null });

/** Mark all data as stale, because the node cannot reach a quorum. */
export const lacksMajority = () => !connection.old && turn({ old: {} });

const answered = () => connection.lostAt !== null && turn({ lostAt: null });

function silent() {
  if (connection.lostAt !== null) return;
  turn({ lostAt: new Date() });
  retry();
}

async function retry() {
  while (connection.lostAt !== null) {
    await pause(RETRY_MS);
    await attempt("/livez").then(answered, () => {});
  }
}

// -- The access token, which is stored per browser tab and sent with every request

const TOKEN_PLACE = "kvraft-token";

/** Return the access token, or "" if none is set. */
export const token = () => sessionStorage.getItem(TOKEN_PLACE) ?? "";

export function setToken(text) {
  if (text) sessionStorage.setItem(TOKEN_PLACE, text);
  else sessionStorage.removeItem(TOKEN_PLACE);
}

const ownHeaders = () => ({
  ...(token() && { Authorization: `Bearer ${token()}` }),
  ...(connection.clusterId && { "Kvraft-Cluster-Id": connection.clusterId }),
});

// -- Requests and errors

/** An error response or a missing response. `outcome` says whether a mutation may have been applied. */
export class Problem extends Error {
  constructor({ status = 0, title, detail, reason, outcome, ...more }) {
    super(detail || title || `status ${status}`);
    Object.assign(this, { status, reason, outcome, more });
  }
}

/** Send a request and return its JSON body, if any. Throws a Problem if the request fails. */
export async function ask(path, { signal, headers, ...options } = {}) {
  let answer;
  try {
    answer = await attempt(path, { ...options, headers: { ...ownHeaders(), ...headers } }, signal);
  } catch (error) {
    if (signal?.aborted) throw error;
    silent();
    throw new Problem({ title: "the node does not respond", reason: "SILENT", outcome: "UNKNOWN" });
  }
  answered();
  return contentOf(answer);
}

function contentOf({ response, text }) {
  const { status, statusText, headers } = response;
  const content = parsed(text);
  connection.clusterId ??= headers.get("Kvraft-Cluster-Id");
  const isOwn = content?.header || content?.revision || content?.commits || Array.isArray(content);
  if (response.ok && (isOwn || headers.has("Kvraft-Revision"))) return content;
  if (!response.ok && content?.outcome) throw problemOf(content);
  // This response comes from a proxy, such as a gateway error or a login page, so the outcome is unknown.
  const detail = `a proxy in front of the node returned ${status} ${statusText}`.trim();
  const reason = status >= 500 ? "GATEWAY" : "FOREIGN";
  throw new Problem({ status, detail, reason, outcome: "UNKNOWN" });
}

function parsed(text) {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}

const ANEW = "the cluster was recreated. Reload this page to see the new cluster";

const problemOf = (content) =>
  new Problem(content.reason === "OTHER_CLUSTER" ? { ...content, detail: ANEW } : content);

/** Call a unary RPC, such as `ClusterService/Status`, using the protobuf JSON encoding. */
export async function call(method, request = {}, signal = undefined) {
  const headers = { "Content-Type": "application/json" };
  return ask(`/kvraft.v1.${method}`, { method: "POST", headers, body: JSON.stringify(request), signal });
}

/**
 * Read linearizably with `send(false)`. Without a quorum, fall back to the node's local state with `send(true)`.
 * `ageOf(answer)` returns the staleness of a local read in milliseconds.
 */
export async function readable(send, ageOf) {
  try {
    const answer = await send(false);
    hasMajority();
    return answer;
  } catch (problem) {
    if (problem.reason !== "NO_QUORUM") throw problem;
    const answer = await send(true);
    const age = ageOf(answer);
    turn({ old: { since: age === undefined ? undefined : new Date(Date.now() - age) } });
    return answer;
  }
}

/** Return a sentence that describes the outcome of a failed mutation. */
export function outcomeOf(problem, done) {
  const known =
    problem.outcome === "UNKNOWN" ? `It is unknown whether it was ${done}` : `Not ${done}`;
  return `${known}: ${problem.message}.`;
}

// -- Keys. Entries from all APIs are converted to `{ value, revision, created, version, lease }`

const OWN = { consistency: "CONSISTENCY_SERIALIZABLE" };

/** Call `KVService/Get` or `KVService/List`. Without a quorum, the response has the node's local state. */
export const callRead = (method, request, signal) =>
  readable(
    (isOwn) => call(method, isOwn ? { ...request, ...OWN } : request, signal),
    (answer) => answer.header.ageMs && Number(answer.header.ageMs),
  );

/** Read a key. Returns the store's revision and the entry, which is null if absent. */
export async function read(key, signal) {
  const { header, entry } = await callRead("KVService/Get", { key: toBase64(decode(key)) }, signal);
  return { at: header.revision, entry: entry ? ofRpc(entry) : null };
}

export const ofRpc = ({ value, valueOmitted, modRevision, createRevision, version, leaseId }) => ({
  value: fromBase64(value),
  isOmitted: valueOmitted,
  revision: modRevision,
  created: createRevision,
  version,
  lease: leaseId,
});

/** Convert a watch event to the result of `read`. */
export const afterEvent = ({ type, entry }) => ({
  at: String(entry.mod_revision),
  entry: type === "put" ? ofJson(entry) : null,
});

const ofJson = (entry) => ({
  value: dataOf(entry, "value"),
  revision: String(entry.mod_revision),
  created: entry.create_revision,
  version: entry.version,
  lease: entry.lease_id,
});

/** Return the bytes of a JSON field, which is either text (`name`) or base64 (`name_base64`). */
export const dataOf = (object, name) =>
  object[name] === undefined ? fromBase64(object[`${name}_base64`]) : bytesOf(object[name]);

// -- The watch stream. Each window has at most one

/** A stream that is silent for this long is reconnected. The node sends a progress notification every 10 s. */
const QUIET_MS = 25_000;
const AGAIN_MS = 1000;
const FINAL = new Set([401, 403, 410]);
let current = new AbortController();

/**
 * Watch `query` (`prefix=...` or `key=...`, percent-encoded) after revision `after` until `signal` aborts.
 * `changed` receives the events in revision order. `state` receives "live", "waiting", or a Problem that closes the
 * watch: the history was compacted (COMPACTED), the cluster was recreated (FUTURE), or the user lost the right. The
 * stream pauses while the page is hidden or another request needs its connection, and resumes without a gap.
 */
export async function follow(query, after, { signal, changed, state }) {
  current.abort();
  const mine = (current = following([signal]));
  const position = { after };
  while (!mine.signal.aborted) {
    await seen();
    let hasGivenWay;
    try {
      hasGivenWay = await receive(`/v1/watch?${query}`, position, mine.signal, changed, state);
    } catch (problem) {
      if (mine.signal.aborted) break;
      if (FINAL.has(problem.status) || problem.reason === "FUTURE") return void state(problem);
      if (!(problem instanceof Problem) && !document.hidden) silent();
    }
    if (mine.signal.aborted) break;
    if (!document.hidden) {
      if (!hasGivenWay) state("waiting");
      await pause(AGAIN_MS);
    }
  }
  mine.release();
}

/** Read one watch stream. Returns true if the stream was closed to free its connection for another request. */
async function receive(path, position, ended, changed, state) {
  const stream = following([ended]);
  let hasGivenWay = false;
  const giveWay = () => {
    hasGivenWay = true;
    stream.abort();
  };
  const hide = () => document.hidden && stream.abort();
  let timer;
  const heard = () => {
    clearTimeout(timer);
    timer = setTimeout(() => stream.abort(), QUIET_MS);
  };
  document.addEventListener("visibilitychange", hide);
  try {
    heard();
    const headers = { ...ownHeaders(), "Last-Event-ID": position.after };
    // With caching enabled, a browser would serialize concurrent requests for the same URL.
    const response = await fetch(ROOT + path, { headers, signal: stream.signal, cache: "no-store" });
    answered();
    if (!response.ok) contentOf({ response, text: await response.text() });
    hearing.addEventListener("message", giveWay); // only now, so that a queued stream is not cancelled
    state("live");
    for await (const { event, id, data } of events(response.body, heard)) {
      if (event === "end") throw problemOf(JSON.parse(data));
      if (data) queueMicrotask(() => changed(JSON.parse(data))); // callback errors must not close the stream
      if (id) position.after = id;
    }
  } catch (error) {
    if (!hasGivenWay) throw error;
  } finally {
    clearTimeout(timer);
    stream.release();
    document.removeEventListener("visibilitychange", hide);
    hearing.removeEventListener("message", giveWay);
  }
  return hasGivenWay;
}

/** Parse a stream of server-sent events, each of which is a block of `name: value` lines. */
async function* events(body, heard) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let parts = [];
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    heard();
    parts.push(value);
    if (!value.includes("\n")) continue;
    const blocks = parts.join("").split("\n\n");
    parts = [blocks.pop()];
    for (const block of blocks) yield fieldsOf(block);
  }
}

function fieldsOf(block) {
  const fields = {};
  for (const line of block.split("\n")) {
    const [name, value = ""] = line.split(/: ?(.*)/s);
    if (name) fields[name] = name in fields ? `${fields[name]}\n${value}` : value;
  }
  return fields;
}

function seen() {
  if (!document.hidden) return undefined;
  return new Promise((resolve) => {
    const look = () => {
      if (document.hidden) return;
      document.removeEventListener("visibilitychange", look);
      resolve();
    };
    document.addEventListener("visibilitychange", look);
  });
}
