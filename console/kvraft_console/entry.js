// The panel for one key: its value, lease, versions and actions. The panel updates when another client changes the key.

import { may, mayChangeKey, session } from "./access.js";
import { afterEvent, follow, outcomeOf, read, remove } from "./api.js";
import { choose, h, name, show } from "./dom.js";
import { discardDraft, draftOf, editor } from "./editor.js";
import { describe } from "./leases.js";
import { ofKey } from "./ranges.js";
import { count, decode, duration, size } from "./text.js";
import { timeOf } from "./timeline.js";
import { ValueView, editable } from "./values.js";
import { Versions } from "./versions.js";
import { inCluster, linkTo, linkToLease, refresh } from "./view.js";

const EVERY_MS = 2000;
const NOT_DELETED = "Not deleted: somebody has changed it. This is the new value.";

/** Render the key in `panel` until `signal` aborts. `listed` is called when the key is created or deleted. */
export function openEntry(panel, key, signal, listed) {
  if (!may("READ", ofKey(decode(key)))) {
    show(panel, titleOf(key), h("p.empty", { key: "none" }, `${session.user} may not read this key.`));
    return;
  }
  const state = { entry: undefined, lease: null, said: null, editing: null };
  const redraw = () => !signal.aborted && show(panel, draw(key, state, actions, values, versions));
  const values = new ValueView(redraw);
  const versions = new Versions(key, { redraw, reload: () => reload() });
  const tell = (news) => {
    Object.assign(state, news);
    redraw();
  };
  const put = (entry) => {
    const wasThere = Boolean(state.entry);
    tell({ entry, lease: null });
    if (wasThere !== Boolean(entry)) listed();
  };
  const focusActions = () => panel.querySelector(".actions button")?.focus();
  const closed = (entry = state.entry) => {
    state.editing = null;
    put(entry);
    focusActions();
  };
  const actions = {
    edit(unsaved) {
      tell({ editing: editor(key, state.entry, closed, unsaved), said: null });
      const field = panel.querySelector("textarea");
      field.focus();
      field.setSelectionRange(0, 0);
    },
    discard() {
      discardDraft(key);
      redraw();
      focusActions();
    },
    async remove() {
      const { isGone, said = null } = await askAndRemove(key, state.entry);
      state.said = said;
      put(isGone ? null : state.entry);
      focusActions();
    },
  };
  const changed = (event) => {
    state.editing?.changed();
    put(afterEvent(event));
  };
  const load = async () => {
    if (state.entry === undefined) {
      const { at, entry } = await read(key, signal);
      const unsaved = draftOf(key);
      if (unsaved && !unsaved.isCancelled) state.editing ??= editor(key, entry, closed, unsaved);
      tell({ entry });
      // If the watch closes permanently, read the key again.
      const heard = (news) => typeof news !== "string" && (state.entry = undefined);
      follow(`key=${key}`, at, { signal, changed, state: heard });
    }
    // Without a quorum, the panel still shows the value.
    await versions.update(signal).catch((problem) => problem.reason === "NO_QUORUM" || Promise.reject(problem));
    return describe(state.entry?.lease, signal);
  };
  if (!panel.firstChild) redraw();
  const reload = refresh(signal, EVERY_MS, load, (lease) => tell({ lease }));
}

/** Delete the key after confirmation. Returns whether the key is gone, and an error message if it is not. */
async function askAndRemove(key, entry) {
  const text = "The key is deleted only if it has not changed in the meantime.";
  const title = ["Delete ", name(decode(key)), "?"];
  if (!(await choose(title, [inCluster(), h("p", null, text)], { delete: "Delete" }))) return {};
  try {
    await remove(key, entry);
    return { isGone: true };
  } catch (problem) {
    if (problem.status === 404) return { isGone: true };
    return { said: problem.status === 412 ? NOT_DELETED : outcomeOf(problem, "deleted") };
  }
}

const titleOf = (key) => [back(key), h("h2", { key: "title" }, name(decode(key)))];
const button = (text, onclick, kind = "button") => h(kind, { key: text, type: "button", onclick }, text);

function draw(key, { entry, lease, editing, said }, actions, values, versions) {
  if (editing) return [titleOf(key), editing.element];
  if (entry === undefined) return titleOf(key);
  const mayChange = mayChangeKey(decode(key));
  const edit = (text) => button(text, () => actions.edit(), "button.primary");
  const row = (...buttons) => h("div.actions", { key: "actions" }, buttons);
  return [
    titleOf(key),
    said && h("p.said", { key: "said", role: "alert" }, said),
    mayChange &&
      draftOf(key) &&
      h(
        "div.backlog.title",
        { key: "draft" },
        h("span", null, "You have unsaved text for this key."),
        button("Continue editing", () => actions.edit(draftOf(key))),
        button("Discard it", actions.discard),
      ),
    entry === null
      ? [h("p.empty", { key: "none" }, "There is no such key."), mayChange && row(edit("Create it"))]
      : [
          facts(entry, lease, versions.changeOf(entry)),
          row(
            mayChange && [
              editable(entry.value) ? edit("Edit") : h("span.soft", null, "Binary: read only"),
              button("Delete", actions.remove),
            ],
            values.forms(entry.value),
          ),
          values.value(entry.value),
        ],
    versions.draw(entry, mayChange),
  ];
}

/** Return a link back to the key list, for screens too narrow to show the list beside the panel. */
export function back(key) {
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
  const ends = lease && h("a", { href: linkToLease(entry.lease) }, `in ${duration(lease.remainingMs)}`);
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
