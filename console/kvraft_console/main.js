// The page frame: navigation between views, the status of the serving node, and the access token.

import { call, connection, hasMajority, setToken, token } from "./api.js";
import { changes } from "./changes.js";
import { cluster } from "./cluster.js";
import { contention } from "./contention.js";
import { choose, h, show } from "./dom.js";
import { keys } from "./keys.js";
import { leases } from "./leases.js";
import { locks } from "./locks.js";
import { decode, plain } from "./text.js";
import { linkTo, placeOf, refresh } from "./view.js";

const VIEWS = { cluster, keys, locks, leases, contention, changes };
const STATUS_MS = 3000;
const view = document.getElementById("view");
let open = new AbortController();
let shown = "";

/** Open the view named in the URL. If that view is already open, its DOM elements are reused. */
function go() {
  const place = placeOf(location.hash);
  const chosen = place.view in VIEWS ? place.view : "cluster";
  open.abort();
  open = new AbortController();
  if (chosen !== shown) {
    view.replaceChildren(h("h1", null, title(chosen))); // placeholder until the view has loaded its data
    window.scrollTo(0, 0);
  }
  shown = view.dataset.view = chosen;
  const { key } = place.given;
  document.title = `${key ? plain(decode(key)) : title(chosen)} · kvraft`;
  show(
    document.getElementById("views"),
    Object.keys(VIEWS).map((each) =>
      h(
        "a",
        { key: each, href: linkTo(each), "aria-current": each === chosen && "page" },
        title(each),
      ),
    ),
  );
  document
    .querySelector("#views [aria-current]")
    .scrollIntoView({ block: "nearest", inline: "nearest" });
  VIEWS[chosen](view, place.given, open.signal);
}

const title = (each) => each[0].toUpperCase() + each.slice(1);

function drawNode({ header, leader, quorumReachable }) {
  if (quorumReachable) hasMajority();
  const standing =
    header.node === leader ? "is the leader" : leader ? `follows ${leader}` : "has no leader";
  show(
    document.getElementById("answering"),
    h(quorumReachable ? "span.dot.good" : "span.dot.bad"),
    h("b", null, header.node),
    ` ${quorumReachable ? standing : "cannot reach a quorum"}`,
  );
}

function drawSilence() {
  const place = document.getElementById("answering");
  if (connection.lostAt) show(place, h("span.dot.bad"), "not responding");
}

/** Prompt the user for the access token, and return whether the token may have changed. */
async function enterToken() {
  const input = h("input", { id: "secret", type: "password", autocomplete: "off" });
  input.value = token();
  const text = "Enter a token only if the cluster requires one. The token is discarded when this tab closes.";
  const choice = await choose(
    "Access token",
    [h("p", null, text), h("label", { for: "secret" }, "Token"), input],
    { use: "Use", forget: "Forget" },
  );
  if (choice) setToken(choice === "use" ? input.value : "");
  return Boolean(choice);
}

connection.addEventListener("change", drawSilence);
document.getElementById("skip").onclick = () => view.focus();
document.getElementById("token").onclick = async () => (await enterToken()) && go();
addEventListener("hashchange", go);
go();
refresh(
  new AbortController().signal,
  STATUS_MS,
  (signal) => call("ClusterService/Status", {}, signal),
  drawNode,
);
