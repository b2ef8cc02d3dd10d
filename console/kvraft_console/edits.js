// The state of an edit, and all its transitions. The editor is drawn from this state, and a save sends it.
//
// | field | content |
// |---|---|
// | `user`, `cluster` | whose edit it is, and which cluster its revisions belong to |
// | `key` | the percent-encoded key; a new key has a `name` instead, and the `folder` where its form was opened |
// | `text` | the text on the page |
// | `base` | the version that the user has opened |
// | `conflict` | `{ theirs, cause }`: the version that refused a save, and why the key is gone if it is |
// | `write` | the ID of the latest write, which is pending while `isSaving` |
// | `said` | why the latest save has failed |
// | `isOpen` | false after Cancel, which keeps the text for later |
//
// A version is `{ revision, lease, text, layout }`, or null for an absent key. A binary version has no text.

import { Problem, connection, read } from "./api.js";
import { all, amend, discard, isMine, keep, mine } from "./drafts.js";
import { indented, jsonError, looksLikeJson, oneLine } from "./json.js";
import { put } from "./mutations.js";
import { ofKey } from "./ranges.js";
import { bytesOf, decode, encode, plain, textOf } from "./text.js";
import { Timeline } from "./timeline.js";
import { editable } from "./values.js";
import { begin, ended, writeOf } from "./writes.js";

/** Convert an entry to a version. JSON that is stored on one line is edited with indentation. */
function versionOf(entry) {
  if (!entry) return null;
  const { text, lineEnd } = editable(entry.value) ?? {};
  const pretty = text && indented(text);
  const gap = pretty ? ["", " "].find((each) => oneLine(pretty, each) === text) : undefined;
  const { revision, lease } = entry;
  return { revision, lease, text: gap === undefined ? text : pretty, layout: { gap, lineEnd } };
}

/** Return whether a save puts the text on one line again, like the JSON that it replaces. */
export const isJoined = ({ text, base }) =>
  base?.layout.gap !== undefined && text.includes("\n") && indented(text) !== null;

function valueOf(edit) {
  const { gap, lineEnd = "\n" } = edit.base?.layout ?? {};
  return bytesOf(isJoined(edit) ? oneLine(edit.text, gap) : edit.text.replaceAll("\n", lineEnd));
}

export const keyOf = ({ key, name }) => key ?? encode(bytesOf(name));

/** Return the version that a save replaces. The user sees it: as the text that was opened, or beside the editor. */
export const replaced = ({ base, conflict }) => (conflict ? conflict.theirs : base);

/** Return why a text that is meant to be JSON is invalid, or null. */
export function jsonProblem({ text, base }) {
  const before = base?.text ?? "";
  const isMeant = indented(before) !== null || (looksLikeJson(text) && !looksLikeJson(before));
  return isMeant ? jsonError(text) : null;
}

const isChanged = ({ text, base }) => text !== (base?.text ?? "");

/** Return the name with which the form for a new key opens. A text field has one line. */
const nameIn = (folder) => (textOf(decode(folder)) ?? "").replace(/[\r\n]/g, "");
const isNamed = ({ name, folder }) => name !== undefined && name !== nameIn(folder);

// -- Finding and starting edits

const editsOf = (key) => mine("edit").filter((each) => each.key === key);
export const openEditOf = (key) => editsOf(key).find(({ isOpen }) => isOpen);
export const keptEditsOf = (key) => editsOf(key).filter(({ isOpen }) => !isOpen);

export const hasUnsavedText = () => mine("edit").some(isChanged);
/** Return the edits in which the user has typed a text or a name, and that are not being saved. */
export const unsavedEdits = () =>
  mine("edit").filter((each) => !each.isSaving && (isChanged(each) || isNamed(each)));
export const isEditing = () => all("edit").some((each) => each.isOpen && isChanged(each));

/** Start to edit the entry that the page shows, which is null for an absent key. Kept edits stay as they are. */
export function startEdit(key, entry) {
  const base = versionOf(entry);
  keep("edit", { cluster: connection.clusterId, key, base, text: base?.text ?? "", isOpen: true });
}

/** Return the edit of a new key in a folder, which continues an earlier edit in the same folder. */
export function startCreation(folder) {
  const earlier = mine("edit").find((each) => each.folder === folder);
  const edit = earlier ?? keep("edit", { folder, name: nameIn(folder), base: null, text: "" });
  reopen(edit);
  return edit;
}

// -- Transitions

export const reopen = (edit) => amend(edit, { isOpen: true });

/** Take what the user has typed: the `text`, or the `name` of a new key. */
export function type(edit, typed) {
  const isObsolete = edit.said === INVALID || "name" in typed;
  amend(edit, { ...typed, ...(isObsolete && { said: null, isTaken: false }) });
}

/** Close the editor. A pending write goes on. */
export function cancel(edit) {
  dismissOutcome(edit);
  if (isChanged(edit) || edit.isSaving) amend(edit, { isOpen: false });
  else discard(edit);
}

/** Close an editor that the user has left without typing or saving, because it would hide the key's current value. */
export function closeUntouched(key) {
  const edit = openEditOf(key);
  if (edit && !isChanged(edit) && !edit.write) discard(edit);
}

function dismissOutcome(edit) {
  const write = writeOf(edit.write);
  if (write?.end && !edit.isSaving) discard(write);
}

export const INVALID = "Not saved: the value is not valid JSON. Correct it, or choose “Save anyway”.";

/** Save the text, unless it is invalid JSON. */
export const save = (edit) => (jsonProblem(edit) ? amend(edit, { said: INVALID }) : saveAnyway(edit));

export function saveAnyway(edit) {
  if (edit.isSaving) return;
  dismissOutcome(edit);
  const isNew = edit.key === undefined;
  const mutation = put(keyOf(edit), replaced(edit), valueOf(edit));
  const about = {
    subject: plain(decode(keyOf(edit))),
    verbs: isNew ? ["Create", "Creating", "created"] : ["Save", "Saving", "saved"],
    conflict: () => (isNew ? "there is already a key of this name" : "the key has changed since you opened it"),
  };
  const { id } = begin(about, async (send) => {
    // The revisions of a recreated cluster could match by coincidence.
    if (!isNew && edit.cluster !== connection.clusterId) throw new Problem({ reason: "CONDITION_FALSE" });
    await send(mutation);
  });
  amend(edit, { write: id, isSaving: true, said: null, isTaken: false });
  conclude(edit);
}

/** Continue the saves that a reload has interrupted. Call this once, when the user is known. */
export function resumeEdits() {
  for (const edit of all("edit")) if (edit.isSaving) conclude(edit);
}

/** Apply the outcome of the pending write. A saved edit is discarded, with its key's new state as `stored`. */
async function conclude(edit) {
  const write = writeOf(edit.write);
  if (!write) return amend(edit, { isSaving: false }); // the user has dismissed the outcome
  await ended(write);
  const isConflict = write.end === "CONFLICT";
  const needsKey = edit.key !== undefined && (isConflict || write.end === "APPLIED");
  const stored = needsKey ? await readFor(edit) : undefined;
  if (write.end === "APPLIED") return discard(Object.assign(edit, { isSaved: true, stored }));
  const news = { isSaving: false, said: write.text, isTaken: isConflict && edit.key === undefined };
  // Without the other version, the edit keeps its condition, and the next save conflicts again.
  if (isConflict && stored) {
    const conflict = { theirs: versionOf(stored.entry), cause: stored.entry ? null : await causeOfDeletion(edit.key) };
    const said = `Not saved: ${changeOf(replaced(edit), conflict)} since you opened it.`;
    Object.assign(news, { conflict, said, cluster: connection.clusterId });
  }
  return amend(edit, news);
}

/** Read the key of an edit, and return nothing if that fails or another user has logged in. */
async function readFor(edit) {
  const stored = isMine(edit) && (await read(edit.key).catch(() => undefined));
  return isMine(edit) ? stored : undefined;
}

/** Return the cause of a key's latest change, or null if the node's history does not have that change. */
async function causeOfDeletion(key) {
  const timeline = new Timeline(ofKey(decode(key)), 1, 1);
  await timeline.update().catch(() => {});
  const [latest] = timeline.changes;
  return latest && !latest.entry ? latest.cause : null;
}

function changeOf(expected, { theirs, cause }) {
  if (theirs) return `somebody has ${expected ? "changed" : "created"} this key`;
  if (cause === "CAUSE_EXPIRED") return "this key has expired";
  if (cause === "CAUSE_REVOKED") return "somebody has revoked this key's lease, and so deleted the key,";
  return !cause && expected?.lease ? "this key has expired or was deleted" : "somebody has deleted this key";
}
