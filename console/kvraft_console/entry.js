// The panel for one key: its value, lease, versions and actions, or its editor. The panel follows the key's changes.

import { may, mayChangeKey, session } from "./access.js";
import { inCluster } from "./actions.js";
import { afterEvent, follow, read } from "./api.js";
import { choose, h, name, show } from "./dom.js";
import { discard, onChange } from "./drafts.js";
import { creation, editor } from "./editor.js";
import { closeUntouched, keptEditsOf, keyOf, openEditOf, reopen, startCreation, startEdit } from "./edits.js";
import { describe } from "./leases.js";
import { remove } from "./mutations.js";
import { ofKey } from "./ranges.js";
import { bytesOf, count, decode, duration, plain, size } from "./text.js";
import { timeOf } from "./timeline.js";
import { ValueView, editable, previewOfChange } from "./values.js";
import { Versions } from "./versions.js";
import { linkTo, linkToKey, linkToLease, refresh } from "./view.js";
import { begin, ended, reportInPlace } from "./writes.js";

const EVERY_MS = 2000;

/** Render the key in `panel` until `signal` aborts. `listed` is called when the key is created or deleted. */
export function openEntry(panel, key, signal, listed) {
  if (!may("READ", ofKey(decode(key)))) {
    show(panel, titleOf(key), h("p.empty", { key: "none" }, `${session.user} may not read this key.`));
    return;
  }
  if (!panel.firstChild) closeUntouched(key);
  /** `entry` is the key as of the revision `at`, and `removal` is the write of the Delete button. */
  const state = { entry: undefined, at: 0n, isWatched: false, lease: null, removal: null };
  const redraw = () => !signal.aborted && show(panel, draw(key, state, actions, values, versions));
  const values = new ValueView(redraw);
  const versions = new Versions(key, { redraw, reload: () => reload() });
  /** Take the result of a read or a watch event, unless a newer one has overtaken it. */
  const accept = ({ at, entry }) => {
    if (BigInt(at) < state.at) return;
    const before = state.entry;
    Object.assign(state, { at: BigInt(at), entry });
    redraw();
    if (before !== undefined && Boolean(before) !== Boolean(entry)) listed();
  };
  const focusActions = () => panel.querySelector(".actions button")?.focus();
  const opening = (action) => () => {
    if (state.removal?.end) discard(state.removal);
    state.removal = null;
    action();
    const field = panel.querySelector("textarea");
    field.focus();
    field.setSelectionRange(0, 0);
  };
  const actions = {
    edit: (entry) => opening(() => startEdit(key, entry)),
    reopen: (edit) => opening(() => reopen(edit)),
    async remove(entry) {
      if (!(await isRemovalConfirmed(key))) return;
      if (state.removal?.end) discard(state.removal);
      state.removal = startRemoval(key, entry);
      redraw();
      await ended(state.removal);
      reload();
    },
  };
  onChange(signal, (record) => {
    const hadFocus = panel.contains(document.activeElement) || panel.querySelector("textarea");
    if (record.key === key && record.stored) accept(record.stored);
    redraw();
    if (hadFocus && !openEditOf(key) && document.activeElement === document.body) focusActions();
  });
  reportInPlace(signal, () => {
    const edit = openEditOf(key);
    return edit ? edit.write : state.removal?.end !== "APPLIED" && state.removal?.id;
  });
  const load = async () => {
    if (!state.isWatched) {
      const stored = await read(key, signal);
      accept(stored);
      state.isWatched = true;
      // If the watch closes permanently, read the key again.
      const heard = (news) => (state.isWatched = typeof news === "string");
      follow(`key=${key}`, stored.at, { signal, changed: (event) => accept(afterEvent(event)), state: heard });
    }
    await versions.update(signal);
    if (BigInt(versions.latest) > state.at) accept(await read(key, signal)); // the watch lags or is interrupted
    // Without a quorum, the panel still shows the value.
    const withoutQuorum = (problem) => (problem.reason === "NO_QUORUM" ? null : Promise.reject(problem));
    return describe(state.entry?.lease, signal).catch(withoutQuorum);
  };
  // A panel that already shows the key stays as it is until the key is read again.
  if (!panel.firstChild || openEditOf(key)) redraw();
  const reload = refresh(signal, EVERY_MS, load, (lease) => {
    state.lease = lease;
    redraw();
  });
}

/** Render the form for a new key of a folder in `panel` until `signal` aborts. */
export function openCreation(panel, folder, signal) {
  const isOpening = !panel.firstChild;
  const edit = startCreation(folder);
  const redraw = () => show(panel, back(folder), creation(edit));
  onChange(signal, () => (edit.isSaved ? location.replace(linkToKey(keyOf(edit))) : redraw()));
  reportInPlace(signal, () => edit.write);
  redraw();
  if (!isOpening) return;
  const field = panel.querySelector("input");
  field.focus();
  field.setSelectionRange(field.value.length, field.value.length);
}

function isRemovalConfirmed(key) {
  const text = "The key is deleted only if it has not changed in the meantime.";
  return choose(["Delete ", name(decode(key)), "?"], [inCluster(), h("p", null, text)], { delete: "Delete" });
}

function startRemoval(key, entry) {
  const conflict = () => "somebody has just changed or deleted the key";
  return begin({ subject: plain(decode(key)), verbs: ["Delete", "Deleting", "deleted"], conflict }, async (send) => {
    await send(remove(key, entry));
  });
}

const titleOf = (key) => [back(key), h("h2", { key: "title" }, name(decode(key)))];
const button = (text, onclick, kind = "button") => h(kind, { key: text, type: "button", onclick }, text);

function draw(key, { entry, lease, removal }, actions, values, versions) {
  const editing = openEditOf(key);
  if (editing) return [titleOf(key), editor(editing, entry, lease)];
  if (entry === undefined) return titleOf(key);
  const mayChange = mayChangeKey(decode(key));
  const edit = (text) => button(text, actions.edit(entry), "button.primary");
  const row = (...buttons) => h("div.actions", { key: "actions" }, buttons);
  const isRemoving = Boolean(removal) && !removal.end;
  return [
    titleOf(key),
    isRemoving && h("p.soft", { key: "removing", role: "status" }, removal.text),
    removal?.end && removal.end !== "APPLIED" && h("p.said", { key: "said", role: "alert" }, removal.text),
    mayChange && keptEditsOf(key).map((each, index) => keptText(each, index, actions)),
    entry === null
      ? [h("p.empty", { key: "none" }, "There is no such key."), mayChange && row(edit("Create it"))]
      : [
          facts(entry, lease, versions.changeOf(entry)),
          row(
            mayChange && !isRemoving && [
              editable(entry.value) ? edit("Edit") : h("span.soft", null, "Binary: read only"),
              button("Delete", () => actions.remove(entry)),
            ],
            values.forms(entry.value),
          ),
          values.value(entry.value),
        ],
    versions.draw(entry, mayChange),
  ];
}

const keptText = (edit, index, actions) =>
  h(
    "div.backlog.title",
    { key: `kept ${index}` },
    h(
      "span",
      null,
      "You have unsaved text for this key: ",
      previewOfChange(bytesOf(edit.base?.text ?? ""), bytesOf(edit.text)),
    ),
    button("Continue editing", actions.reopen(edit)),
    button("Discard it", () => discard(edit)),
  );

/** Return a link back to the key list, for screens too narrow to show the list beside the panel. */
function back(key) {
  const folder = key.slice(0, key.lastIndexOf("/") + 1);
  return h(
    "a.back",
    { key: "back", href: linkTo("keys", { prefix: folder }) },
    "‹ ",
    folder ? name(decode(folder)) : "All keys",
  );
}

/** Render an entry's metadata, with the description of its lease and the change that wrote it, if they are known. */
function facts(entry, lease, change) {
  const fact = (label, ...content) => h("div", { key: label }, h("dt", null, label), h("dd", null, content));
  const isDescribed = lease && lease.leaseId === entry.lease;
  const ends = isDescribed && h("a", { href: linkToLease(entry.lease) }, `in ${duration(lease.remainingMs)}`);
  return h(
    "dl.facts",
    { key: "facts" },
    change?.at && fact("Changed", timeOf(change), change.user && ` by ${change.user}`),
    fact("Revision", count(entry.revision)),
    fact("Version", count(entry.version)),
    fact("Created in revision", count(entry.created)),
    fact("Size", size(entry.value.length)),
    entry.lease && fact("Expires", ends || "with its lease"),
  );
}
