// Cluster: whether it can decide, who leads, and what is wrong with each node.

import { ask, call } from "./api.js";
import { h, show, table } from "./dom.js";
import { count, duration, number, percent, size } from "./text.js";
import { refresh } from "./view.js";

const EVERY_MS = 2000;
const SLOW_SHOWN = 10;

export function cluster(view, _given, signal) {
  refresh(signal, EVERY_MS, load, (data) => show(view, draw(data)));
}

async function load(signal) {
  const [status, known, slow] = await Promise.all([
    call("ClusterService/Status", {}, signal),
    call("ClusterService/Members", {}, signal),
    ask("/v1/slow", { signal }),
  ]);
  return { status, members: membersOf(status, known.members ?? []), slow };
}

function draw({ status, members, slow }) {
  const { leader, upgradeWaitsFor = [] } = status;
  const said = [
    ...problemsOf(status),
    ...evenVoters(status),
    ...upgradeWaitsFor.map((why) => `The upgrade waits: ${why}`),
  ];
  const note = "Only the leader knows how far the others are behind.";
  return [
    withoutVote(status) ?? headline(status, members),
    h(
      "section",
      { key: "nodes" },
      h("h2", null, "Nodes"),
      table(
        ["Node", "Role", "Contact", "Behind", "Format", "Address"],
        members.map((member) => row(member, status.quorumReachable)),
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
    h("section", { key: "store" }, h("h2", null, "Store"), h("dl.tiles", null, tiles(status))),
    slow.length > 0 && slowRequests(slow),
  ];
}

/** What is wrong with each node, as it says itself. */
const problemsOf = ({ header, problems = [], peers = [] }) =>
  [{ name: header.node, problems }, ...peers].flatMap(({ name, problems: each = [] }) =>
    each.map((text) => `${name}: ${text}`),
  );

const evenVoters = ({ voters: { length } = [] }) =>
  length && length % 2 === 0
    ? [`${length} voters survive no more failures than ${length - 1}: add or remove a member`]
    : [];

/** The headline of a node that has no vote, and so cannot tell how the majority is. */
function withoutVote({ header: { node }, role, voters = [], learners = [] }) {
  if (learners.includes(node)) {
    const text = "It has no vote until the leader gives it one; the leader says what it waits for.";
    return verdict("warn", `${node} is a learner`, text);
  }
  if (voters.length ? voters.includes(node) : role !== "ROLE_REJOINING") return null;
  return verdict("warn", "No member yet", `${node} waits for “kvraft member add”.`);
}

/** The state in one sentence, and what it means for clients. */
function headline(status, members) {
  const { learners = [] } = status;
  const self = status.header.node;
  const voters = members.filter((member) => !learners.includes(member.name));
  const down = voters.filter((member) => !member.isUp).map((member) => member.name);
  const isLeader = status.leader === self;
  const leads = isLeader ? `${self}, this node, leads` : `${status.leader ?? "No node"} leads`;
  if (!status.quorumReachable) {
    const text = `${self} reaches too few nodes to read or write. Others may still serve.`;
    return verdict("bad", "No majority", text);
  }
  if (down.length) {
    const spare = Math.ceil(voters.length / 2) - 1 - down.length;
    const more = spare > 0 ? `It can lose ${spare} more.` : "It cannot lose another node.";
    const title = `${down.join(" and ")} ${down.length > 1 ? "do" : "does"} not answer`;
    return verdict("warn", title, `${leads}. The cluster serves. ${more}`);
  }
  if (learners.length) {
    const who = `${learners.join(" and ")} ${learners.length > 1 ? "are learners" : "is a learner"}`;
    const all = voters.length > 1 ? `, and all ${voters.length} voters are in contact` : "";
    return verdict("warn", "Serving, while members change", `${leads}${all}. ${who}.`);
  }
  const text = `${leads}, and all ${members.length} nodes are in contact.`;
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

function tiles(status) {
  const { counters = {}, header } = status;
  const ends = status.certificateEndS && number(status.certificateEndS) * 1000 - Date.now();
  return [
    status.clusterName && tile("Cluster", status.clusterName),
    tile("Data", size(status.stateBytes), `of ${size(status.stateLimitBytes)}`, [
      status.stateBytes,
      status.stateLimitBytes,
    ]),
    tile(
      "Memory needed",
      size(counters.memory_needed_bytes),
      `of ${size(counters.memory_limit_bytes)}`,
      [counters.memory_needed_bytes, counters.memory_limit_bytes],
    ),
    status.diskFreeBytes != null &&
      tile("Disk free", size(status.diskFreeBytes), `on ${header.node}`),
    tile("Keys", count(status.keys), count(status.leases, "lease")),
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

function tile(label, value, more, parts) {
  const full = parts && percent(...parts);
  return h(
    "div",
    { key: label },
    h("dt", null, label),
    h("dd", null, h("b", null, value), " ", h("span.soft", null, more)),
    parts &&
      h(full >= 80 ? "progress.warn" : "progress", {
        max: 100,
        value: full,
        "aria-label": `${label}: ${full} %`,
      }),
  );
}

/** Where the time of a request went, without what took none. */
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
      ["At", "Took", "Request", "Where the time went"],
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

// -- The members as one node sees them, and what is wrong with each

/** Each node tells the others every second how it is. */
const SILENT_MS = 3000;
/** Under load a healthy node is always some entries behind. */
const BEHIND = 1000;

function membersOf(status, known) {
  const self = status.header.node;
  const peers = new Map((status.peers ?? []).map((peer) => [peer.name, peer]));
  const rows = new Map(known.map((each) => [each.name, each]));
  const newest = Math.max(0, ...known.map((each) => each.commandVersion));
  const { voters = [], learners = [] } = status;
  // These go by the log, which is ahead of the table.
  const names = voters.length ? [...voters, ...learners] : [...peers.keys(), ...rows.keys()];
  return [...new Set([self, ...names])].sort().map((name) => {
    const entry = rows.get(name) ?? {};
    const member = { name, endpoint: entry.endpoint, format: entry.commandVersion };
    Object.assign(member, name === self ? own(status) : other(status, peers.get(name) ?? {}));
    const isLearner = learners.includes(name);
    if (isLearner) member.role = "learner";
    const wrong = [
      isLearner && (entry.waitsFor ? `waits for ${entry.waitsFor}` : "has no vote yet"),
      !member.isUp &&
        (member.age ? `has not answered for ${duration(member.age)}` : "does not answer"),
      member.lag > BEHIND && `is ${count(member.lag, "entry", "entries")} behind`,
      member.role === "rejoining" &&
        (names.length ? "is copying the data, and has no vote yet" : "waits to be added"),
      // The table knows a learner's disk and version only once it has come.
      !isLearner && entry.name && !entry.diskId && "has never joined",
      !isLearner && member.format < newest && "runs an older version than others",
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

/** Nodes of version 0.2 do not tell followers how they are, and only a leader knows how far others have come. */
function other(status, { name, connected, contactAgeMs, matchIndex }) {
  const age = contactAgeMs && number(contactAgeMs);
  const isUp = Boolean(connected) && !(age > SILENT_MS);
  return {
    isUp,
    age,
    contact: !isUp ? "none" : age === undefined ? "connected" : `${duration(age)} ago`,
    role: name && name === status.leader ? "leader" : isUp ? "follower" : "unknown",
    lag: isUp && matchIndex ? Math.max(0, status.commitIndex - matchIndex) : undefined,
  };
}
