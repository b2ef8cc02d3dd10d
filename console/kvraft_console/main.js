// The page frame: navigation between views, the cluster's name, the status of the serving node, and the user.

import { granted, identify, needsLogin, session } from "./access.js";
import { call, connection, hasMajority, lacksMajority, token } from "./api.js";
import { changes } from "./changes.js";
import { cluster } from "./cluster.js";
import { contention } from "./contention.js";
import { h, show } from "./dom.js";
import { isEditing, resumeEdits } from "./edits.js";
import { keys } from "./keys.js";
import { leases } from "./leases.js";
import { locks } from "./locks.js";
import { login, logout } from "./login.js";
import { claimUrl } from "./logouts.js";
import { runs } from "./runs.js";
import { decode, plain } from "./text.js";
import { linkTo, placeOf, refresh } from "./view.js";
import { drawWrites, hasPendingWrites, resumeWrites } from "./writes.js";

const VIEWS = { cluster, keys, changes, locks, leases, contention, runs };
/** The right without which a view has nothing to show. */
const RIGHTS = { keys: "READ", changes: "READ", runs: "READ", locks: "SEE" };
const STATUS_MS = 3000;
const view = document.getElementById("view");
let open = new AbortController();
/** The name of the open view, which is empty until the node has said who the user is. */
let shown = "";
/** The user for whom the view was drawn. */
let shownUser;

const title = (each) => (each === "login" ? "Log in" : each[0].toUpperCase() + each.slice(1));
const offered = () =>
  needsLogin() ? [] : Object.keys(VIEWS).filter((each) => !RIGHTS[each] || granted(RIGHTS[each]).length);

/** Open the view named in the URL. If that view is already open for this user, its DOM elements are reused. */
function go() {
  claimUrl();
  const place = placeOf(location.hash);
  const views = offered();
  const wantsLogin = needsLogin() || (place.view === "login" && !session.user && !token());
  const chosen = wantsLogin ? "login" : views.includes(place.view) ? place.view : "cluster";
  const isNewUser = session.user !== shownUser;
  const isNew = chosen !== shown || isNewUser;
  shownUser = session.user;
  if (!shown) {
    resumeWrites();
    resumeEdits();
  }
  if (isNewUser || wantsLogin) for (const dialog of document.querySelectorAll("dialog")) dialog.close("");
  open.abort();
  open = new AbortController();
  if (isNew) {
    view.replaceChildren(h("h1", null, title(chosen))); // placeholder until the view has loaded its data
    window.scrollTo(0, 0);
  }
  shown = view.dataset.view = chosen;
  drawFrame();
  drawWrites();
  const link = (each) =>
    h("a", { key: each, href: linkTo(each), "aria-current": each === chosen && "page" }, title(each));
  show(document.getElementById("views"), views.map(link));
  document.querySelector("#views [aria-current]")?.scrollIntoView({ block: "nearest", inline: "nearest" });
  if (!wantsLogin) VIEWS[chosen](view, place.given, open.signal);
  else if (isNew) login(view, loggedIn);
}

function loggedIn() {
  go();
  view.focus();
  poll();
}

/** Show the cluster's name in the header and the tab, and the user with a button to log in or out. */
function drawFrame() {
  const { key } = placeOf(location.hash).given;
  const subject = key && shown === "keys" ? plain(decode(key)) : title(shown);
  document.title = [connection.clusterName, subject, "kvraft"].filter(Boolean).join(" · ");
  show(document.getElementById("cluster"), connection.clusterName);
  const isOff = session.mode === "ACCESS_MODE_OFF";
  show(
    document.getElementById("session"),
    session.user && h("span", { title: "The user who is logged in" }, session.user),
    shown !== "login" &&
      (token()
        ? h("button", { type: "button", onclick: logout }, "Log out")
        : !isOff && !session.user && h("a.button", { href: linkTo("login") }, "Log in")),
  );
}

function drawNode({ header, leader, quorumReachable, clusterName = "" }) {
  if (quorumReachable) hasMajority();
  else lacksMajority();
  connection.clusterName = clusterName;
  const standing = header.node === leader ? "is the leader" : leader ? `follows ${leader}` : "has no leader";
  show(
    document.getElementById("answering"),
    h(quorumReachable ? "span.dot.good" : "span.dot.bad"),
    h("b", null, header.node),
    h("span", null, ` ${quorumReachable ? standing : "cannot reach a quorum"}`),
  );
}

function drawSilence() {
  const place = document.getElementById("answering");
  if (connection.lostAt) show(place, h("span.dot.bad"), "not responding");
}

async function load(signal) {
  if ((await identify(signal)) || !shown) go();
  return needsLogin() ? null : call("ClusterService/Status", {}, signal);
}

function draw(status) {
  if (status) drawNode(status);
  else show(document.getElementById("answering"));
  drawFrame();
}

claimUrl();
view.replaceChildren();
connection.addEventListener("change", drawSilence);
document.getElementById("skip").onclick = () => view.focus();
addEventListener("hashchange", () => shown && go());
// Closing the tab would lose the text and the outcomes.
addEventListener("beforeunload", (event) => (isEditing() || hasPendingWrites()) && event.preventDefault());
const poll = refresh(new AbortController().signal, STATUS_MS, load, draw);
