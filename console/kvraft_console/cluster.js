// The Cluster view: quorum, leader, and the warnings of each node.

import { ask, call } from "./api.js";
import { h, show, table } from "./dom.js";
import { graphs, record } from "./graphs.js";
import { readableBacklog } from "./runs.js";
import { count, duration, number, percent, size } from "./text.js";
import { isFailing, linkTo, onStaleness, refresh } from "./view.js";

const EVERY_MS = 2000;
const SLOW_SHOWN = 10;

export function cluster(view, _given, signal) {
  let latest, wasFailing;
  const redraw = (data) => {
    [latest, wasFailing] = [data, isFailing()];
    show(view, draw(data));
  };
  onStaleness(signal, () => latest && isFailing() !== wasFailing && redraw(latest));
  refresh(signal, EVERY_MS, load, redraw);
}

async function load(signal) {
  const [status, known, slow, activity] = await Promise.all([
    call("ClusterService/Status", {}, signal),
    call("ClusterService/Members", {}, signal),
    ask("/v1/slow", { signal }),
    ask("/v1/activity", { signal }),
  ]);
  record(activity);
  const waiting = await readableBacklog(activity, status.quorumReachable, signal);
  return { status, members: membersOf(status, known.members ?? []), slow, activity, waiting };
}

function draw({ status, members, slow, activity, waiting }) {
  const { leader, upgradeWaitsFor = [] } = status;
  const said = [
    ...problemsOf(status),
    ...evenVoters(status),
    ...upgradeWaitsFor.map((why) => `The upgrade of the cluster version is pending: ${why}`),
  ];
  const note = "Only the leader reports the lag of the other nodes.";
  return [
    isFailing() ? unknown() : (withoutVote(status) ?? headline(status, members)),
    backlog(waiting),
    h(
      "section",
      { key: "nodes" },
      h("h2", null, "Nodes"),
      table(
        ["Node", "Role", "Contact", "Lag", "Format", "Address"],
        members.map((member) => row(member, status.quorumReachable && !isFailing())),
      ),
      leader && leader !== status.header.node && h("p.note", null, note),
    ),
    said.length > 0 &&
      h(
        "section",
        { key: "problems" },
        h("h2", null, "Problems"),
        h(
          "ul.problems",
          null,
          said.map((each) => h("li", null, each)),
        ),
      ),
    h("section", { key: "activity" }, h("h2", null, "Activity of the cluster"), graphs()),
    h("section", { key: "store" }, h("h2", null, "Store"), h("dl.tiles", null, tiles(status, activity))),
    slow.length > 0 && slowRequests(slow),
  ];
}

/** Point to the Runs view if runs or dead letters are waiting for an operator. */
function backlog({ runs, letters }) {
  const part = ({ number: found, isCut }, what) => found > 0 && `${count(found, what)}${isCut ? " or more" : ""}`;
  const text = [part(runs, "unfinished run"), part(letters, "dead letter")].filter(Boolean).join(" and ");
  const verb = runs.number + letters.number === 1 ? " needs" : " need";
  return text ? h("p.backlog", { key: "backlog" }, h("a", { href: linkTo("runs") }, text), verb, " attention.") : null;
}

/** Return the warnings that the nodes report, each beginning with the node's name. */
const problemsOf = ({ header, problems = [], peers = [] }) =>
  [{ name: header.node, problems }, ...peers].flatMap(({ name, problems: each = [] }) =>
    each.map((text) => (text.startsWith(`${name} `) ? text : `${name}: ${text}`)),
  );

const evenVoters = ({ voters: { length } = [] }) =>
  length && length % 2 === 0
    ? [`${length} voters tolerate no more failures than ${length - 1}: add or remove a member`]
    : [];

const unknown = () => verdict("bad", "State unknown", "This page gets no current status from the node.");

/** Return the headline for a non-voting node, which cannot judge the quorum. Returns null for a voter. */
function withoutVote({ header: { node }, role, voters = [], learners = [] }) {
  if (learners.includes(node)) {
    const text = "This node does not vote yet. The leader's console shows what delays its promotion.";
    return verdict("warn", `${node} is a learner`, text);
  }
  if (voters.length ? voters.includes(node) : role !== "ROLE_REJOINING") return null;
  return verdict("warn", "Not a member yet", `Add ${node} with “kvraft member add”.`);
}

/** Return a headline that summarizes the cluster's health and its effect on clients. */
function headline(status, members) {
  const { learners = [] } = status;
  const self = status.header.node;
  const voters = members.filter((member) => !learners.includes(member.name));
  const down = voters.filter((member) => !member.isUp).map((member) => member.name);
  const isLeader = status.leader === self;
  const leads = isLeader ? `${self} (this node) is the leader` : `${status.leader ?? "No node"} is the leader`;
  if (!status.quorumReachable) {
    const text = `${self} reaches too few voters to serve reads or writes. Other nodes may still be available.`;
    return verdict("bad", "No quorum", text);
  }
  if (down.length) {
    const spare = Math.ceil(voters.length / 2) - 1 - down.length;
    const more = spare > 0 ? `It can tolerate ${count(spare, "more failure")}.` : "It cannot lose another node.";
    const title = `${down.join(" and ")} ${down.length > 1 ? "do" : "does"} not respond`;
    return verdict("warn", title, `${leads}. The cluster is available. ${more}`);
  }
  if (learners.length) {
    const who = `${learners.join(" and ")} ${learners.length > 1 ? "are learners" : "is a learner"}`;
    const all = voters.length > 1 ? `, and all ${voters.length} voters are in contact` : "";
    return verdict("warn", "Serving, membership change in progress", `${leads}${all}. ${who}.`);
  }
  const text = members.length > 1 ? `${leads}, and all ${members.length} nodes are in contact.` : `${leads}.`;
  const isWrong =
    problemsOf(status).length ||
    evenVoters(status).length ||
    members.some((member) => member.wrong.length);
  return isWrong
    ? verdict("warn", "Serving, with problems", text)
    : verdict("good", "Healthy", text);
}

const verdict = (tone, title, text) =>
  h(`div.verdict.${tone}`, { key: "verdict" }, h("h1", null, title), h("p", null, text));

function row({ name, role, contact, lag, format, endpoint, isUp, wrong }, isSure) {
  const tone = !isUp ? "bad" : wrong.length || !isSure ? "warn" : "good";
  const words = wrong.length > 0 && h("p.wrong", null, wrong.join("; "));
  const behind = lag === undefined ? "–" : lag ? count(lag, "entry", "entries") : "up to date";
  return {
    key: name,
    cells: [
      [h("span.nowrap", null, h(`span.dot.${tone}`), name), words],
      h(role === "leader" ? "span.badge.leads" : "span", null, role),
      contact,
      behind,
      format ?? "–",
      h("span.mono", null, endpoint || "–"),
    ],
  };
}

function tiles(status, { leases }) {
  const { counters = {}, header } = status;
  const ends = status.certificateEndS && number(status.certificateEndS) * 1000 - Date.now();
  return [
    dataTile(status, counters.store_used_permille),
    memoryTile(counters),
    status.diskFreeBytes != null &&
      tile("Disk free", size(status.diskFreeBytes), `on ${header.node}`),
    tile("Keys", count(status.keys), leases !== undefined && count(leases, "lease")),
    tile("Revision", count(header.revision), `term ${count(header.raftTerm)}`),
    tile("Version", status.version, `format ${status.commandVersion}`),
    ends &&
      tile(
        "Certificate",
        ends > 0 ? duration(ends) : "expired",
        ends > 0 ? "until it expires" : "renew it",
      ),
  ];
}

/** Show the memory that the node's process uses. The system may report neither the use nor a limit. */
function memoryTile({ memory_used_bytes: used, memory_limit_bytes: limit }) {
  if (!number(used)) return null;
  return number(limit)
    ? tile("Memory used", size(used), `of ${size(limit)}`, [used, limit])
    : tile("Memory used", size(used), "no known limit");
}

/** Show how full the store is. Memory can run out before the size limit is reached. */
function dataTile({ stateBytes, stateLimitBytes }, permille) {
  const [bySize, full] = [percent(stateBytes, stateLimitBytes), percent(permille, 1000)];
  const byMemory = full > bySize + 1 ? `, ${full} % full by memory` : "";
  const more = `of ${size(stateLimitBytes)}${byMemory}`;
  return tile("Data", size(stateBytes), more, [Math.max(bySize, full), 100]);
}

function tile(label, value, more, parts) {
  const full = parts && percent(...parts);
  return h(
    "div",
    { key: label },
    h("dt", null, label),
    h(
      "dd",
      null,
      h("b", null, value),
      " ",
      h("span.soft", null, more),
      parts &&
        h(full >= 80 ? "progress.warn" : "progress", { max: 100, value: full, "aria-label": `${label}: ${full} %` }),
    ),
  );
}

/** Format a slow request's latency breakdown, omitting parts below one millisecond. */
const partsOf = (parts) =>
  Object.entries(parts)
    .filter(([, seconds]) => seconds >= 0.001)
    .map(([part, seconds]) => `${part} ${duration(seconds * 1000)}`)
    .join(", ");

const slowRequests = (slow) =>
  h(
    "section",
    { key: "slow" },
    h("h2", null, "Slow requests to this node"),
    table(
      ["At", "Duration", "Request", "Breakdown"],
      slow.slice(0, SLOW_SHOWN).map(({ at, seconds, method, parts }, index) => ({
        key: `${at} ${index}`,
        cells: [
          new Date(at).toLocaleString("en-GB"),
          duration(seconds * 1000),
          method,
          partsOf(parts) || "–",
        ],
      })),
    ),
  );

// -- The member list as the serving node sees it, with each member's problems

/** A peer that is silent for this long counts as down. Nodes send their peers a status report every second. */
const SILENT_MS = 3000;
/** Lag in log entries above which a member is flagged. Under load, even a healthy follower lags slightly. */
const BEHIND = 1000;

function membersOf(status, known) {
  const self = status.header.node;
  const peers = new Map((status.peers ?? []).map((peer) => [peer.name, peer]));
  const rows = new Map(known.map((each) => [each.name, each]));
  const newest = Math.max(0, ...known.map((each) => each.commandVersion));
  const { voters = [], learners = [] } = status;
  // The Raft log is more current than the applied member table, but names no voters before the node has joined.
  const names = voters.length ? [...voters, ...learners] : [...peers.keys(), ...rows.keys()];
  return [...new Set([self, ...names])].sort().map((name) => {
    const entry = rows.get(name) ?? {};
    const member = { name, endpoint: entry.endpoint, format: entry.commandVersion };
    Object.assign(member, name === self ? own(status) : other(status, peers.get(name) ?? {}));
    const isLearner = learners.includes(name);
    if (isLearner) member.role = "learner";
    const wrong = [
      isLearner && (entry.waitsFor ? `waits for ${entry.waitsFor}` : "does not vote yet"),
      !member.isUp &&
        (member.age ? `has not responded for ${duration(member.age)}` : "does not respond"),
      member.lag > BEHIND && `is ${count(member.lag, "entry", "entries")} behind`,
      member.role === "rejoining" &&
        (names.length ? "is catching up and does not vote yet" : "waits to be added"),
      // The member table has a learner's disk ID and version only after the learner has connected.
      !isLearner && entry.name && !entry.diskId && "has never joined",
      !isLearner && member.format < newest && "runs an older version than other members",
    ];
    member.wrong = wrong.filter(Boolean);
    return member;
  });
}

const own = (status) => ({
  isUp: true,
  contact: "this node",
  role: (status.role ?? "").replace("ROLE_", "").toLowerCase(),
  lag: status.quorumReachable ? status.commitIndex - number(status.appliedIndex) : undefined,
});

/** Describe a peer. Only the leader knows a peer's lag. */
function other(status, { name, connected, contactAgeMs, matchIndex }) {
  const age = contactAgeMs && number(contactAgeMs);
  const isUp = Boolean(connected) && !(age > SILENT_MS);
  return {
    isUp,
    age,
    contact: !isUp ? "none" : age === undefined ? "connected" : `${duration(age)} ago`,
    role: name && name === status.leader ? "leader" : isUp ? "follower" : "unknown",
    lag: matchIndex ? Math.max(0, status.commitIndex - matchIndex) : undefined,
  };
}
