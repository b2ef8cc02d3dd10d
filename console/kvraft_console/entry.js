// The panel for one key: its value, lease and actions. The panel updates when another client changes the key.

import { afterEvent, follow, outcomeOf, read, remove, write } from "./api.js";
import { choose, directionOf, h, name, show, valueField } from "./dom.js";
import { describe } from "./leases.js";
import { bytesOf, count, decode, duration, hex, size, textOf } from "./text.js";
import { linkTo, linkToLease, refresh } from "./view.js";

const LEASE_MS = 2000;
const NOT_DELETED = "Not deleted: somebody has changed it. This is the new value.";

/** Render the key in `panel` until `signal` aborts. `listed` is called when the key is created or deleted. */
export function openEntry(panel, key, signal, listed) {
  const state = { entry: undefined, past: null, lease: null, said: null, editing: draftOf(key) };
  const redraw = () => !signal.aborted && show(panel, draw(key, state, actions, values));
  const values = new ValueView(redraw);
  const tell = (news) => {
    Object.assign(state, news);
    redraw();
  };
  const put = (entry) => {
    const wasThere = Boolean(state.entry);
    tell({ entry, lease: null });
    if (wasThere !== Boolean(entry)) listed();
  };
  const closed = (entry = state.entry) => {
    state.editing = null;
    put(entry);
    panel.querySelector(".actions button")?.focus();
  };
  if (state.editing) state.editing.closed = closed;
  const actions = {
    edit() {
      tell({ editing: editor(key, state.entry, closed), said: null });
      const field = panel.querySelector("textarea");
      field.focus();
      field.setSelectionRange(0, 0);
    },
    async remove() {
      const { isGone, said = null } = await askAndRemove(key, state.entry);
      state.said = said;
      put(isGone ? null : state.entry);
    },
    earlier: async () => tell(await before(key, state.past ?? state.entry, signal)),
    present: () => tell({ past: null, said: null }),
  };
  const changed = (event) => {
    state.editing?.changed();
    put(afterEvent(event));
  };
  const load = async () => {
    if (state.entry === undefined) {
      const { at, entry } = await read(key, signal);
      state.entry = entry;
      // If the watch closes permanently, read the key again.
      const heard = (news) => typeof news !== "string" && (state.entry = undefined);
      follow(`key=${key}`, at, { signal, changed, state: heard });
    }
    return describe(state.entry?.lease, signal);
  };
  if (!panel.firstChild) redraw();
  refresh(signal, LEASE_MS, load, (lease) => tell({ lease }));
}

/** Return the key's previous version, or a message that explains why it is unavailable. */
async function before(key, { revision }, signal) {
  try {
    const { entry } = await read(key, signal, revision - 1);
    return { past: { ...entry, lease: null, until: revision }, said: null };
  } catch (problem) {
    return {
      said: problem.status === 410 ? "Older versions are no longer kept." : problem.message,
    };
  }
}

/** Delete the key after confirmation. Returns whether the key is gone, and an error message if it is not. */
async function askAndRemove(key, entry) {
  const text = "The key is deleted only if it has not changed in the meantime.";
  const title = ["Delete ", name(decode(key)), "?"];
  if (!(await choose(title, h("p", null, text), { delete: "Delete" }))) return {};
  try {
    await remove(key, entry);
    return { isGone: true };
  } catch (problem) {
    if (problem.status === 404) return { isGone: true };
    return { said: problem.status === 412 ? NOT_DELETED : outcomeOf(problem, "deleted") };
  }
}

function draw(key, { entry, past, lease, editing, said }, actions, values) {
  const title = [back(key), h("h2", { key: "title" }, name(decode(key)))];
  if (editing) return [title, editing.element];
  if (entry === undefined) return title;
  const words = said && h("p.said", { key: "said", role: "alert" }, said);
  const button = (text, onclick, kind = "button") =>
    h(kind, { key: text, type: "button", onclick }, text);
  const row = (...buttons) => h("div.actions", { key: "actions" }, buttons);
  if (entry === null && !past) {
    const none = h("p.empty", { key: "none" }, "There is no such key.");
    return [title, words, none, row(button("Create it", actions.edit))];
  }
  const { version, value, until } = past ?? entry;
  const earlier = version > 1 && button("Earlier", actions.earlier);
  const canEdit = editable(value) !== null;
  return [
    title,
    words,
    past &&
      h("p.note", { key: "past" }, `An earlier version, replaced in revision ${count(until)}.`),
    facts(past ?? entry, lease?.remainingMs),
    past
      ? row(button("Current version", actions.present), earlier, values.forms(value))
      : row(
          canEdit
            ? button("Edit", actions.edit, "button.primary")
            : h("span.soft", null, "Binary: read only"),
          button("Delete", actions.remove),
          earlier,
          values.forms(value),
        ),
    values.value(value),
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

// -- The editor, which shows both versions if another client changed the key during the edit

const NOT_SAVED = "Not saved: somebody has changed this key since you opened it.";
const DELETED = "Not saved: somebody has deleted this key since you opened it.";
const NEW = { text: "", bytesOf };
/** Open editors by key, so that unsaved edits survive navigation. */
const drafts = new Map();

const draftOf = (key) => (drafts.get(key)?.isChanged() ? drafts.get(key) : null);

addEventListener("beforeunload", (event) => {
  if ([...drafts.values()].some((draft) => draft.isChanged())) event.preventDefault();
});

/**
 * Create an editor for `entry`, or for a new key if `entry` is null. `closed` is called on closing, with the new
 * entry if the edit was saved.
 */
function editor(key, entry, closed) {
  const source = entry ? editable(entry.value) : NEW;
  const field = valueField(source.text, 14);
  const state = {
    opened: entry,
    base: entry,
    rival: undefined,
    isStale: false,
    isSaving: false,
    said: null,
  };
  const form = h("form.editor", { key: "editor", onsubmit: (event) => event.preventDefault() });
  const self = {
    element: form,
    closed,
    isChanged: () => field.value !== source.text,
    /** Called when the key changes in the store. */
    changed() {
      state.isStale = !state.isSaving;
      redraw();
    },
  };
  const close = (stored) => {
    drafts.delete(key);
    self.closed(stored);
  };
  const save = async () => {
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
    close((await read(key).catch(() => ({}))).entry);
  };
  const compare = async () => {
    const { entry: rival } = await read(key);
    tell({ rival, base: rival, isStale: false, said: rival ? NOT_SAVED : DELETED });
  };
  const redraw = () => {
    form.classList.toggle("refused", Boolean(state.rival));
    show(form, drawEditor(field, state, save, close));
  };
  const tell = (news) => {
    Object.assign(state, news);
    redraw();
  };
  redraw();
  drafts.set(key, self);
  return self;
}

function drawEditor(field, { opened, base, rival, isStale, isSaving, said }, save, close) {
  const isRefused = rival !== undefined;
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
    isStale &&
      h(
        "p.soft",
        { key: "stale" },
        "Somebody has just changed this key. If you save, you will see both versions.",
      ),
    h(
      "div.actions",
      { key: "actions" },
      h(
        "button.primary",
        { type: "button", onclick: save, disabled: isSaving },
        isSaving ? "Saving…" : isRefused ? "Save mine" : base ? "Save" : "Create",
      ),
      h(
        "button",
        { type: "button", onclick: () => close(), disabled: isSaving },
        isRefused ? "Keep theirs" : "Cancel",
      ),
    ),
  ];
}

/** Render the conflicting stored value, and highlight the lines that are new since the editor was opened. */
function theirs(rival, opened) {
  const text = editable(rival.value)?.text;
  if (!text) return drawValue(rival.value, "Bytes", true);
  const seen = new Set(opened && editable(opened.value).text.split("\n"));
  const lines = text
    .split("\n")
    .map((line, index) => [index > 0 && "\n", seen.has(line) ? line : h("mark", null, line)]);
  return h("pre.value", { tabindex: 0 }, lines);
}

// -- One version of a key: its metadata, and its value in the selected format

/** Render an entry's metadata. `ends` is the remaining time of its lease in milliseconds. */
function facts(entry, ends) {
  const fact = (label, content) =>
    h("div", { key: label }, h("dt", null, label), h("dd", null, content));
  const when = ends === undefined ? "with its lease" : `in ${duration(ends)}`;
  return h(
    "dl.facts",
    { key: "facts" },
    fact("Revision", count(entry.revision)),
    fact("Version", count(entry.version)),
    fact("Created in revision", count(entry.created)),
    fact("Size", size(entry.value.length)),
    entry.lease && fact("Expires", h("a", { href: linkToLease(entry.lease) }, when)),
  );
}

/** Renders values. `redraw` is called when the user selects another format. */
class ValueView {
  #chosen = null;
  #isWhole = false;
  #last = {};

  constructor(redraw) {
    this.redraw = redraw;
  }

  #form(bytes) {
    const known = Object.keys(formsOf(bytes));
    return known.includes(this.#chosen) ? this.#chosen : known[0];
  }

  /** Render the format selector, unless only one format applies. */
  forms(bytes) {
    const known = Object.keys(formsOf(bytes));
    const pick = (form) => {
      this.#chosen = form;
      this.redraw();
    };
    const button = (form) => {
      const pressed = String(form === this.#form(bytes));
      const given = { type: "button", "aria-pressed": pressed, onclick: () => pick(form) };
      return h("button", { key: form, ...given }, form);
    };
    const legend = h("legend", null, "Show as");
    return known.length > 1 && h("fieldset.forms", null, legend, known.map(button));
  }

  /** Render the value. The result is cached, because the value may be large. */
  value(bytes) {
    const [form, isWhole] = [this.#form(bytes), this.#isWhole];
    const last = this.#last;
    if (last.bytes !== bytes || last.form !== form || last.isWhole !== isWhole) {
      const showAll = () => {
        this.#isWhole = true;
        this.redraw();
      };
      this.#last = { bytes, form, isWhole, nodes: drawValue(bytes, form, isWhole, showAll) };
    }
    return this.#last.nodes;
  }
}

// -- Formatting a value as JSON, text or bytes, and deciding whether it can be edited as text

const CONTROL = /[\0-\x08\x0b-\x1f\x7f]/;
/** Number of characters shown initially, because a browser lays out a megabyte of text slowly. */
const SHOWN = 64 * 1024;
const PREVIEW = 120;
/** Bytes per line of a hex dump. Narrow screens show half as many, without offsets. */
const WIDE = 16;
const TOKEN = /"(?:[^"\\]|\\.)*"|[[\]{},:]|[^\s"[\]{},:]+/g;

/** Return the value as text with a function that encodes edits, or null if a text area would alter the value. */
function editable(bytes) {
  const stored = textOf(bytes);
  if (stored === null) return null;
  const end = stored.includes("\r\n") ? "\r\n" : "\n";
  const text = stored.replaceAll(end, "\n");
  if (CONTROL.test(text) || text.replaceAll("\n", end) !== stored) return null;
  return { text, bytesOf: (edited) => bytesOf(edited.replaceAll("\n", end)) };
}

/** Indent a JSON object or array, keeping its numbers and strings verbatim. Returns null for any other text. */
function indented(text) {
  if (!/^\s*[[{]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  const parts = [];
  let depth = 0;
  let opened = false;
  const line = () => parts.push("\n", "  ".repeat(depth));
  for (const [token] of text.matchAll(TOKEN)) {
    const closes = token === "]" || token === "}";
    if (closes) depth -= 1;
    if (opened !== closes) line();
    parts.push(token === ":" ? ": " : token);
    if (token === ",") line();
    opened = token === "[" || token === "{";
    if (opened) depth += 1;
  }
  return parts.join("");
}

function dump(bytes, width) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += width) {
    const row = Array.from(bytes.subarray(at, at + width));
    const text = row
      .map((byte) => (byte > 0x1f && byte < 0x7f ? String.fromCharCode(byte) : "·"))
      .join("");
    const offset = width === WIDE ? `${at.toString(16).padStart(6, "0")}  ` : "";
    lines.push(
      `${offset}${row
        .map(hex)
        .join(" ")
        .padEnd(width * 3)} ${text}`,
    );
  }
  return lines.join("\n");
}

const forms = new WeakMap();

/** Return the display formats that apply to a value, best first. */
function formsOf(bytes) {
  if (!forms.has(bytes)) forms.set(bytes, suitable(bytes));
  return forms.get(bytes);
}

function suitable(bytes) {
  const text = textOf(bytes);
  const raw = { Bytes: () => dump(bytes, innerWidth < 600 ? WIDE / 2 : WIDE) };
  if (text === null) return raw;
  if (CONTROL.test(text.replaceAll("\r\n", "\n"))) return { ...raw, Text: () => text };
  const json = indented(text);
  return { ...(json !== null && { JSON: () => json }), Text: () => text, ...raw };
}

/** Return a one-line preview of a value. */
export function preview(bytes) {
  const start = bytes.subarray(0, PREVIEW);
  const text = textOf(
    bytes.length > PREVIEW
      ? start.subarray(0, start.findLastIndex((byte) => byte < 0x80) + 1)
      : start,
  );
  if (!bytes.length) return "empty";
  return text ? [name(bytesOf(text)), bytes.length > PREVIEW && "…"] : size(bytes.length);
}

/** Render a value in the given format. Long values are truncated unless `all` is true. */
function drawValue(bytes, form, all, showAll) {
  if (!bytes.length) return h("p.empty", { key: "value" }, "The value is empty.");
  const text = formsOf(bytes)[form]();
  const cut = !all && text.length > SHOWN;
  return [
    h(
      "pre.value",
      { key: "value", tabindex: 0, "aria-label": "Value", dir: form === "Text" && directionOf(text) },
      cut ? text.slice(0, SHOWN) : text,
    ),
    cut &&
      h(
        "button.more",
        { key: "all", type: "button", onclick: showAll },
        `Show all ${size(bytes.length)}`,
      ),
  ];
}
