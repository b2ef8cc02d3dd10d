// The editor of a value. It checks JSON, keeps unsaved text, and shows both versions if another client has changed
// the key during the edit.

import { outcomeOf, read, write } from "./api.js";
import { h, show, valueField } from "./dom.js";
import { draft, keepDraft } from "./drafts.js";
import { indented, jsonError, looksLikeJson, oneLine } from "./json.js";
import { bytesOf, count } from "./text.js";
import { drawValue, editable } from "./values.js";

const NOT_SAVED = "Not saved: somebody has changed this key since you opened it.";
const DELETED = "Not saved: somebody has deleted this key since you opened it.";

export const draftOf = (key) => draft(`key ${key}`);
export const discardDraft = (key) => keepDraft(`key ${key}`, null);

/**
 * Return a value's text for editing, and a function that encodes the edited text. JSON that is stored on one line is
 * edited with indentation, and is stored on one line again unless the user has changed the layout.
 */
function sourceOf(entry) {
  const source = (entry && editable(entry.value)) ?? { text: "", bytesOf };
  const pretty = indented(source.text);
  const gap = pretty === null ? undefined : ["", " "].find((each) => oneLine(pretty, each) === source.text);
  if (gap === undefined) return source;
  return { text: pretty, bytesOf: (text) => bytesOf(indented(text) === text ? oneLine(text, gap) : text) };
}

/** Return why a text that is meant to be JSON is invalid, or null. `before` is the text that it replaces. */
export function jsonProblem(text, before = "") {
  const isMeant = indented(before) !== null || (looksLikeJson(text) && !looksLikeJson(before));
  return isMeant ? jsonError(text) : null;
}

/** Render the result of `jsonProblem`. */
export const jsonHint = (error) => error && h("p.wrong", { key: "json" }, `This is not valid JSON: ${error}`);

/**
 * Create an editor for `entry`, or for a new key if `entry` is null. It continues the draft `earlier`, if given.
 * `closed` is called on closing, with the new entry if the edit was saved.
 */
export function editor(key, entry, closed, earlier) {
  const source = sourceOf(entry);
  const field = valueField(earlier?.text ?? source.text, 14);
  // `base` is the version that the user has seen. A draft may be based on an older one than `entry`.
  const state = { opened: entry, base: earlier ? earlier.base : entry && { revision: entry.revision } };
  state.isStale = state.base?.revision !== entry?.revision;
  const form = h("form.editor", { key: "editor", onsubmit: (event) => event.preventDefault() });
  // An editor that the user has not typed in leaves the key's draft alone.
  let hasDraft = Boolean(earlier);
  const keep = (isCancelled = false) =>
    hasDraft &&
    keepDraft(`key ${key}`, field.value === source.text ? null : { text: field.value, base: state.base, isCancelled });
  const tell = (news) => {
    Object.assign(state, { error: jsonProblem(field.value, source.text) }, news);
    form.classList.toggle("refused", Boolean(state.rival));
    show(form, draw(field, state, actions));
  };
  const compare = async () => {
    const { entry: rival } = await read(key);
    tell({ rival, base: rival && { revision: rival.revision }, isStale: false, said: rival ? NOT_SAVED : DELETED });
    keep();
  };
  const store = async () => {
    const waiting = (problem) => tell({ said: `Still saving: ${problem.message}. Trying again.` });
    tell({ isSaving: true, said: null });
    try {
      await write(key, state.base, source.bytesOf(field.value), waiting);
    } catch (problem) {
      const isRefused = problem.status === 412;
      tell({ isSaving: false, said: isRefused ? NOT_SAVED : outcomeOf(problem, "saved") });
      if (isRefused) await compare().catch(() => {}); // if this read fails, the next save conflicts again
      return;
    }
    discardDraft(key);
    closed((await read(key).catch(() => ({}))).entry);
  };
  const actions = {
    store,
    save: () => (jsonProblem(field.value, source.text) ? tell({ said: INVALID }) : store()),
    cancel() {
      keep(true);
      closed();
    },
  };
  field.addEventListener("input", () => {
    hasDraft = true;
    keep();
    tell(state.said === INVALID && { said: null });
  });
  keep();
  tell();
  return { element: form, changed: () => tell({ isStale: !state.isSaving }) };
}

const INVALID = "Not saved: the value is not valid JSON. Correct it, or choose “Save anyway”.";

function draw(field, { opened, base, rival, isStale, isSaving, said, error }, { save, store, cancel }) {
  const isRefused = rival !== undefined;
  const button = (kind, key, onclick, text) => h(kind, { key, type: "button", onclick, disabled: isSaving }, text);
  const verb = isSaving ? "Saving…" : isRefused ? "Save mine" : base ? "Save" : "Create";
  field.readOnly = Boolean(isSaving);
  return [
    said && h("p.said", { key: "said", role: "alert" }, said),
    rival &&
      h(
        "section.theirs",
        { key: "theirs" },
        h("h3", null, `Stored now, revision ${count(rival.revision)}`),
        theirs(rival, opened),
      ),
    h("label", { key: "label", for: "mine" }, isRefused ? "Yours" : "Value"),
    field,
    jsonHint(error),
    isStale &&
      h("p.soft", { key: "stale" }, "Somebody has just changed this key. If you save, you will see both versions."),
    h(
      "div.actions",
      { key: "actions" },
      button("button.primary", "save", save, verb),
      said === INVALID && button("button", "anyway", store, "Save anyway"),
      button("button", "cancel", cancel, isRefused ? "Keep theirs" : "Cancel"),
    ),
  ];
}

/** Render the conflicting stored value, and highlight the lines that are new since the editor was opened. */
function theirs(rival, opened) {
  const { text } = sourceOf(rival);
  if (!text) return drawValue(rival.value, "Bytes", true);
  const seen = new Set(sourceOf(opened).text.split("\n"));
  const lines = text
    .split("\n")
    .map((line, index) => [index > 0 && "\n", seen.has(line) ? line : h("mark", null, line)]);
  return h("pre.value", { tabindex: 0 }, lines);
}
