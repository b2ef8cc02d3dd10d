// Logging in with a name and password or with a token, and logging out.

import { identify, session } from "./access.js";
import { Problem, call, outcomeOf, setToken, token } from "./api.js";
import { choose, h, show } from "./dom.js";
import { discardAll, mine } from "./drafts.js";
import { hasUnsavedText } from "./edits.js";
import { forgetUser } from "./logouts.js";
import { hasPendingWrites } from "./writes.js";

/** The prefix of a login that a logout ends. A token that the user has pasted remains valid. */
const REVOCABLE = "kvr_session_";

/** Render the login form in `view`. `done` is called when the node has accepted the credential. */
export function login(view, done) {
  const input = (id, type, autocomplete) =>
    h("input", { key: id, id, type, autocomplete, autocapitalize: "off", required: true });
  const user = input("user", "text", "username");
  const password = input("password", "password", "current-password");
  const secret = input("secret", "password", "off");
  const form = h("form.panel.login", { key: "login" });
  let usesToken = false;
  const label = (field, text) => h("label", { key: text, for: field.id }, text);
  const redraw = (said, isBusy = false) =>
    show(
      form,
      h("h1", { key: "title" }, "Log in"),
      usesToken
        ? [label(secret, "Token"), secret]
        : [label(user, "User name"), user, label(password, "Password"), password],
      said && h("p.said", { key: "said", role: "alert" }, said),
      h(
        "div.actions",
        { key: "actions" },
        h("button.primary", { disabled: isBusy }, "Log in"),
        h("button", { type: "button", onclick: turn }, usesToken ? "Use a password" : "Use a token"),
      ),
      h("p.note", { key: "note" }, "Log out to end the login. Closing this tab only forgets it."),
    );
  const turn = () => {
    usesToken = !usesToken;
    redraw();
    form.querySelector("input").focus();
  };
  form.onsubmit = async (event) => {
    event.preventDefault();
    redraw(null, true);
    try {
      await use(usesToken ? secret.value.trim() : await tokenOf(user.value, password.value));
      done();
    } catch (problem) {
      if (!(problem instanceof Problem)) throw problem;
      redraw(`Not logged in: ${problem.message}.`);
      (usesToken ? secret : password).select();
    }
  };
  redraw(session.isRejected && token() && "The node no longer accepts your login. Log in again.");
  show(view, form);
  user.focus();
}

async function tokenOf(user, password) {
  setToken("");
  return (await call("AccessService/Login", { user, password, revocable: true })).token;
}

/** Send a token with all further requests, unless the node rejects it. */
async function use(text) {
  // A browser refuses to send other characters in a header.
  if (/^[!-~]+$/.test(text)) {
    setToken(text);
    await identify();
    // While access control is off, a proxy in front of the node may be what needs the token.
    if (session.user || session.mode === "ACCESS_MODE_OFF") return;
  }
  setToken("");
  await identify();
  throw new Problem({ detail: "the token is unknown, expired or revoked" });
}

/** End the tab's login in the cluster, and return whether the tab may discard its token. */
async function endLogin() {
  if (!token().startsWith(REVOCABLE)) return true;
  try {
    await call("AccessService/Logout");
    return true;
  } catch (problem) {
    if (!(problem instanceof Problem)) throw problem;
    if (problem.reason === "UNAUTHENTICATED") return true; // the login has already ended
    const text = `${outcomeOf(problem, "ended")} If this tab forgets the login, a copy of its token may stay valid.`;
    return Boolean(await choose("The login may still be valid", h("p", null, text), { delete: "Forget the login" }));
  }
}

/** End the login, and discard the token and everything that the tab has loaded with it. */
export async function logout() {
  const losses = [
    (hasUnsavedText() || mine("answer").length > 0) && "Logging out discards the text that you have not saved.",
    hasPendingWrites() && "A pending write may still be applied, and you will not see its outcome.",
  ].filter(Boolean);
  if (losses.length && !(await choose("Log out?", h("p", null, losses.join(" ")), { delete: "Log out" }))) return;
  if (!(await endLogin())) return;
  discardAll();
  setToken("");
  forgetUser();
}
