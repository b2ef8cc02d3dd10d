// Draws an edit (edits.js): the editor of a value, with both versions after a conflict, and the form for a new key.

import { mayChangeKey, session } from "./access.js";
import { alignLines } from "./diff.js";
import { directionOf, h } from "./dom.js";
import { INVALID, cancel, isJoined, jsonProblem, keyOf, replaced, save, saveAnyway, type } from "./edits.js";
import { bytesOf, count, decode, duration } from "./text.js";
import { linkTo, linkToKey } from "./view.js";
import { writeOf } from "./writes.js";

/** The store's limit for the length of a key. */
const KEY_BYTES = 2048;

const note = (key, text) => text && h("p.soft", { key }, text);
const button = (kind, key, onclick, text, disabled) => h(kind, { key, type: "button", onclick, disabled }, text);

const valueField = (edit, rows) =>
  h("textarea", {
    key: "field",
    id: "mine",
    spellcheck: "false",
    rows,
    dir: directionOf(edit.text),
    readonly: edit.isSaving,
    value: edit.text,
    oninput: ({ target }) => type(edit, { text: target.value }),
  });

const jsonHint = (error) => error && h("p.wrong", { key: "json" }, `This is not valid JSON: ${error}`);

/** Render the progress of the pending write, or the failure of the latest save. */
function status(edit, ...more) {
  const write = edit.isSaving && writeOf(edit.write);
  if (write) return h("p.soft", { key: "saving", role: "status" }, write.end ? `${write.verbs[1]}…` : write.text);
  return edit.said && h("p.said", { key: "said", role: "alert" }, edit.said, more);
}

const rightNote = (edit) =>
  !mayChangeKey(decode(keyOf(edit))) && note("right", `${session.user} may not write a key of this name.`);

/**
 * Render the editor of a key. `entry` is the key's current entry, which is undefined until it is loaded, and `lease`
 * is the description of its lease, if known.
 */
export function editor(edit, entry, lease) {
  const { conflict, isSaving, said } = edit;
  const seen = replaced(edit);
  const isOutdated = entry !== undefined && !isSaving && entry?.revision !== seen?.revision;
  const verb = conflict ? "Save mine" : seen ? "Save" : "Create";
  // The second half of a double click must not overwrite a conflict that the first half has just revealed.
  const onSave = ({ detail: clicks }) => clicks < 2 && save(edit);
  return h(
    conflict?.theirs ? "form.editor.refused" : "form.editor",
    { key: "editor", onsubmit: (event) => event.preventDefault() },
    h("div", { key: "status" }, status(edit)),
    conflict?.theirs && theirs(edit, isOutdated),
    h("label", { key: "label", for: "mine" }, conflict ? "Yours" : "Value"),
    valueField(edit, 14),
    jsonHint(jsonProblem(edit)),
    isJoined(edit) && note("layout", "This JSON is stored on one line, without the indentation."),
    note("lease", leaseNote(edit, lease)),
    isOutdated && note("outdated", outdatedNote(seen, entry)),
    rightNote(edit),
    h(
      "div.actions",
      { key: "actions" },
      button("button.primary", "save", onSave, verb, isSaving),
      said === INVALID && button("button", "anyway", () => saveAnyway(edit), "Save anyway"),
      button("button", "cancel", () => cancel(edit), isSaving ? "Close" : conflict ? "Keep theirs" : "Cancel"),
    ),
  );
}

/** Say when the key will expire after a save, and how a conflicting write has changed that. */
function leaseNote(edit, lease) {
  const { base, conflict } = edit;
  const seen = replaced(edit);
  if (conflict && !seen) return "If you save yours, the new key will never expire.";
  const isNews = conflict && seen.lease !== base?.lease;
  if (!seen?.lease) return isNews && "The other write has removed the key's lease, so the key will never expire.";
  const when = lease?.leaseId === seen.lease ? `in ${duration(lease.remainingMs)}` : "with its lease";
  const news = isNews ? `The other write has given the key ${base?.lease ? "another" : "a"} lease (TTL). ` : "";
  return `${news}The key expires ${when}, even if you save.`;
}

function outdatedNote(seen, entry) {
  if (entry) return "Somebody has just changed this key. If you save, you will see both versions.";
  return seen.lease ? "This key has just expired or been deleted." : "Somebody has just deleted this key.";
}

/** The aligned lines of each conflict, which are cached because every keystroke redraws the editor. */
const alignments = new WeakMap();

/** Render the conflicting version, and mark the lines that were added or removed since the editor was opened. */
function theirs({ base, conflict }, isOutdated) {
  const { revision, text } = conflict.theirs;
  const split = (each) => (each ? each.split("\n") : []);
  if (!alignments.has(conflict)) alignments.set(conflict, text ? alignLines(split(base?.text), split(text)) : []);
  const lines = alignments.get(conflict);
  const line = ([sign, each], index) => [
    index > 0 && lines[index - 1][0] !== "-" && "\n",
    sign === " " ? each : sign === "+" ? h("mark", null, each) : h("del", null, each, "\n"),
  ];
  return h(
    "section.theirs",
    { key: "theirs" },
    h("h3", null, `${isOutdated ? "Stored earlier" : "Stored now"}, revision ${count(revision)}`),
    text
      ? h("pre.value", { tabindex: 0 }, lines.map(line))
      : h("p.empty", null, text === "" ? "The value is empty." : "The value is binary. “Keep theirs” shows it."),
    lines.some(([sign]) => sign === "-") && note("removed", "The other write has removed the struck-out lines."),
    text !== undefined && text === base?.text && note("same", "The value is the same as when you opened it."),
  );
}

/** Render the form for a new key, which is created only if it does not exist. */
export function creation(edit) {
  const { name, folder, isSaving, isTaken } = edit;
  const error = jsonProblem(edit);
  const { length } = bytesOf(name);
  const disabled = isSaving || !name || length > KEY_BYTES || !mayChangeKey(decode(keyOf(edit)));
  const create = () => saveAnyway(edit);
  /** Enter in the name creates the key if the form is complete, and otherwise goes on to the value. */
  const onkeydown = (event) => {
    if (event.key !== "Enter" || event.isComposing) return;
    event.preventDefault();
    if (edit.text && !disabled && !error) create();
    else document.getElementById("mine").focus();
  };
  return [
    h("h2", { key: "title" }, "New key"),
    h("label", { key: "for name", for: "name" }, "Name"),
    h("input", {
      key: `name in ${folder}`,
      id: "name",
      autocomplete: "off",
      autocapitalize: "off",
      spellcheck: "false",
      readonly: isSaving,
      value: name,
      oninput: ({ target }) => type(edit, { name: target.value }),
      onkeydown,
    }),
    length > KEY_BYTES &&
      h("p.wrong", { key: "long" }, `The name has ${count(length, "byte")}, but the limit is ${count(KEY_BYTES)}.`),
    /^\s|\s$/.test(name) && note("blank", "The name starts or ends with whitespace."),
    name !== "" && rightNote(edit),
    h("label", { key: "for value", for: "mine" }, "Value"),
    valueField(edit, 10),
    jsonHint(error),
    status(edit, isTaken && [" ", h("a", { href: linkToKey(keyOf(edit)) }, "Show it")]),
    h(
      "div.actions",
      { key: "actions" },
      button("button.primary", "create", create, "Create", disabled || Boolean(error)),
      error && button("button", "anyway", create, "Create anyway", disabled),
      h(
        "a.button",
        { key: "cancel", href: linkTo("keys", { prefix: folder }), onclick: () => cancel(edit) },
        isSaving ? "Close" : "Cancel",
      ),
    ),
  ];
}
