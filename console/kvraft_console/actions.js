// Actions: one dialog previews a change, asks for confirmation, and shows the result.

import { Problem, connection, outcomeOf } from "./api.js";
import { closeOnNavigation, h, show } from "./dom.js";
import { discard, onChange } from "./drafts.js";
import { begin, ended, reportInPlace } from "./writes.js";

/** Return a condition that compares a property of a key or lock, named in base64, with an integer. */
export const equals = (key, target, integer) => ({
  clause: { key, target, operator: "OPERATOR_EQUAL", operands: [{ integer }] },
});

/** Name the cluster that an action would change. */
export const inCluster = () =>
  connection.clusterName
    ? h("p.target", { key: "cluster" }, "In the cluster ", h("b", null, connection.clusterName))
    : h("p.target", { key: "cluster" }, "In the unnamed cluster at ", h("b", null, location.host));

/**
 * Run an action on `subject` in a dialog. `prepare()` returns the preview, and may throw a Problem. `about` and `act`
 * are as for `begin` in writes.js. If the dialog closes during the write, the bar shows its outcome. Resolves when the
 * dialog has closed and the write has ended.
 */
export async function perform(subject, about, prepare, act) {
  const [verb, , done] = about.verbs;
  const label = h("span", null, subject);
  const form = h("form", { method: "dialog" });
  const dialog = h("dialog", { "aria-labelledby": "question" }, form);
  const open = new AbortController();
  const closed = new Promise((resolve) => dialog.addEventListener("close", resolve));
  closed.then(() => {
    dialog.remove();
    open.abort();
  });
  const close = (text) => h("button", { key: text, value: "", formnovalidate: true, autofocus: true }, text);
  const draw = (mark, content, ...buttons) => {
    const heading = h("h2", { key: "title", id: "question" }, `${verb} `, label.cloneNode(true), mark);
    show(form, heading, inCluster(), content, h("div.actions", { key: "actions" }, buttons));
    form.querySelector("input, textarea, [autofocus]")?.focus();
  };
  const busy = (text) => h("p.soft", { key: "busy", role: "status" }, text);
  const result = (kind, ...text) => h(kind, { key: "end", role: "alert" }, text);
  closeOnNavigation(dialog);
  document.body.append(dialog);
  dialog.showModal();
  try {
    draw("?", busy("Looking up what would change…"));
    draw("?", await prepare(), h("button.primary", { value: "delete" }, verb), close("Cancel"));
  } catch (problem) {
    if (!(problem instanceof Problem)) throw problem;
    draw("", result("p.said", outcomeOf({ message: problem.message }, done)), close("Close")); // nothing was sent
  }
  if (!(await isConfirmed(form, closed))) return;
  const write = begin({ ...about, subject: label.textContent }, act);
  const report = () => {
    const { end, text } = write;
    const said = !end ? busy(text) : end === "APPLIED" ? result("p", h("span.dot.good"), text) : result("p.said", text);
    draw("", said, close("Close"));
  };
  report();
  onChange(open.signal, report);
  reportInPlace(open.signal, () => write.id);
  form.onsubmit = () => write.end && discard(write); // the user has read the outcome
  await closed;
  document.getElementById("view").focus({ preventScroll: true }); // the action's button may no longer exist
  await ended(write);
}

const isConfirmed = (form, closed) =>
  new Promise((resolve) => {
    closed.then(() => resolve(false));
    form.onsubmit = (event) => {
      if (event.submitter.value !== "delete") return;
      event.preventDefault();
      resolve(true);
    };
  });
