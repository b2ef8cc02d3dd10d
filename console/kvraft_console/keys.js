// The Keys view: a paginated list of the folders and keys under a prefix, beside a panel for the selected key.

import { granted, mayChange, partial, session } from "./access.js";
import { equals, perform } from "./actions.js";
import { Problem, call } from "./api.js";
import { h, name, reveal, show } from "./dom.js";
import { onChange } from "./drafts.js";
import { unsavedEdits } from "./edits.js";
import { openCreation, openEntry } from "./entry.js";
import { listFolder, search } from "./listing.js";
import { rpc } from "./mutations.js";
import { isOwn, ofPrefix, withoutOwn } from "./ranges.js";
import { count, decode, encode, fromBase64, plain, textOf, toBase64 } from "./text.js";
import { unsaved } from "./unsaved.js";
import { filter, linkTo, ownSwitch, refresh, showsOwn } from "./view.js";

const EVERY_MS = 5000;
/** A search reads all key names under its prefix, so it is repeated less often. */
const SEARCH_MS = 30_000;
/** The currently displayed key list. */
let list = {};
/** The open key, which receives the focus when the user returns to the list. */
let opened;

export function keys(view, given, signal) {
  const { prefix = "", search: text, own, key } = given;
  const place = { prefix, search: text, own };
  const id = `${session.user} ${linkTo("keys", place)}`;
  if (list.id !== id) list = { id, pages: 1 };
  const known = list;
  const panel = panelIn(view, given);
  const isOpening = !panel.isConnected;
  const more = () => {
    known.pages += 1;
    again();
  };
  const remove = () => removeFolder(prefix).then(again);
  const redraw = () => show(view, draw(given, place, panel, { more, remove }));
  redraw();
  onChange(signal, (record) => record.kind === "edit" && !isInPanel(record, given) && redraw());
  if (!key && opened && document.activeElement.type !== "search")
    linkIn(view, linkTo("keys", { ...place, key: opened }))?.focus();
  opened = key;
  const loaded = (found) => {
    Object.assign(known, found);
    redraw();
  };
  const again = refresh(signal, text ? SEARCH_MS : EVERY_MS, () => load(given, known.pages, signal), loaded);
  panel.onkeydown = (event) => {
    if (event.key === "Escape" && !panel.querySelector("textarea")) location.hash = linkTo("keys", place);
  };
  if (given.new) openCreation(panel, prefix, signal);
  else if (key) {
    openEntry(panel, key, signal, again);
    if (isOpening) reveal(panel);
  }
}

/** Load all pages that the user has requested, so that a long list stays current. */
async function load(given, pages, signal) {
  const { prefix = "", search: text } = given;
  if (text) {
    const wanted = ofPrefix(decode(prefix));
    const ranges = granted("READ", showsOwn(given) ? wanted : withoutOwn(wanted));
    return search(ranges, decode(prefix).length, textOf(decode(text)) ?? "", pages, signal);
  }
  const { rows, isCut } = await listFolder(prefix, pages, signal);
  return { rows: rows.filter(({ bytes }) => showsOwn(given) || !isOwn(bytes)), isCut };
}

const isInPanel = (edit, { prefix = "", key, new: isNew }) =>
  isNew ? edit.folder === prefix : key !== undefined && edit.key === key;

const linkIn = (view, href) =>
  [...view.querySelectorAll(".names a")].find((each) => each.getAttribute("href") === href);

/** Return the panel of the selected key. The element is reused while the list changes. */
function panelIn(view, { prefix, key, new: isNew }) {
  const id = isNew ? `new ${prefix}` : `key ${key}`;
  const old = view.querySelector(".entry");
  return old && old.key === id ? old : h("section.entry", { key: id, tabindex: -1, "aria-label": "Key" });
}

function draw(given, place, panel, { more, remove }) {
  const { prefix = "", search: text, key, new: isNew } = given;
  const folder = prefix.slice(0, prefix.lastIndexOf("/") + 1);
  const wanted = ofPrefix(decode(prefix));
  const canRemove = folder && folder === prefix && !text && list.rows?.length > 0 && mayChange(wanted);
  const none = text ? "No key name contains this text." : prefix ? "No key has this prefix." : "There are no keys.";
  return [
    h(
      "section.list",
      { key: "list" },
      h(
        "div.title",
        null,
        h("h1", null, "Keys"),
        canRemove && h("button", { type: "button", onclick: remove }, "Delete folder"),
        granted("WRITE", granted("READ", wanted)).length > 0 &&
          h("a.button", { href: linkTo("keys", { prefix, new: "1" }) }, "New key"),
      ),
      unsaved(unsavedEdits().filter((edit) => !isInPanel(edit, given))),
      crumbs(folder),
      filter("keys", given, "search", folder ? "Search key names in this folder" : "Search key names"),
      partial("READ", wanted, "keys"),
      list.rows?.length > 0 &&
        h(
          "ul.names",
          { key: "rows", onkeydown: arrows },
          list.rows.map((row) => line(row, folder, place, key)),
        ),
      list.rows?.length === 0 && !list.isCut && h("p.empty", { key: "none" }, none),
      list.isCut && [
        text && h("p.note", { key: "searched" }, `The first ${count(list.searched, "key")} were searched.`),
        h("button.more", { key: "more", type: "button", onclick: more }, "Show more"),
      ],
      !folder && ownSwitch("keys", place),
    ),
    key || isNew
      ? panel
      : h("section.entry.none", { key: "none" }, h("p.empty", null, "Choose a key to see its value.")),
  ];
}

function crumbs(folder) {
  const parts = folder.split("/").slice(0, -1);
  return h(
    "nav.crumbs",
    { key: "crumbs", "aria-label": "Folder" },
    h("a", { href: linkTo("keys") }, "All keys"),
    parts.map((part, index) => {
      const path = `${parts.slice(0, index + 1).join("/")}/`;
      return h("a", { href: linkTo("keys", { prefix: path }) }, name(decode(`${part}/`)));
    }),
  );
}

function line({ bytes, isFolder, hasLease }, folder, place, chosen) {
  const path = encode(bytes);
  const href = linkTo("keys", isFolder ? { prefix: path } : { ...place, key: path });
  const rest = path === folder ? bytes : decode(path.slice(folder.length));
  return h(
    "li",
    { key: path },
    h(
      isFolder ? "a.folder" : "a",
      { href, "aria-current": path === chosen && "true" },
      name(rest),
      hasLease && h("span.badge", { title: "Deleted when its lease expires" }, "lease"),
    ),
  );
}

/** Move the focus through the list with the arrow keys. */
function arrows(event) {
  const step = { ArrowDown: "nextElementSibling", ArrowUp: "previousElementSibling" }[event.key];
  const next = step && event.target.closest("li")?.[step]?.querySelector("a");
  if (!next) return;
  event.preventDefault();
  next.focus();
}

// -- Deleting a folder atomically, and only if its keys are unchanged since the user saw them

/**
 * Maximum number of keys per deletion. A condition has at most 256 clauses: one per key, plus one for the count.
 */
const AT_ONCE = 255;
/** To delete more keys than this, the user must confirm by typing their number. */
const FEW = 5;

function removeFolder(folder) {
  const prefix = toBase64(decode(folder));
  let entries;
  const prepare = async () => {
    const request = { prefix, keysOnly: true, limit: AT_ONCE + 1 };
    entries = (await call("KVService/List", request)).entries ?? [];
    if (!entries.length) throw new Problem({ detail: "the folder is now empty" });
    if (entries.length > AT_ONCE) {
      const way = "Use the command kvraft delete --prefix instead";
      throw new Problem({ detail: `it has more than ${AT_ONCE} keys. ${way}` });
    }
    const text = `This deletes ${count(entries.length, "key")}, unless somebody changes one meanwhile:`;
    return [
      h("p", { key: "text" }, text),
      h(
        "ul.names",
        { key: "names", tabindex: 0, "aria-label": "Keys" },
        entries.map(({ key }) => h("li", null, name(fromBase64(key)))),
      ),
      entries.length > FEW && typed(entries.length),
    ];
  };
  const act = async (send) => {
    const parts = [
      equals(prefix, "TARGET_COUNT", entries.length),
      ...entries.map(({ key, modRevision }) => equals(key, "TARGET_MOD_REVISION", modRevision)),
    ];
    const request = { prefix, condition: { all: { parts } } };
    const { deleted } = await send(rpc("KVService/Delete", request));
    return `${count(deleted, "key")} deleted.`;
  };
  const about = { verbs: ["Delete", "Deleting", "deleted"], conflict: (unmet) => changedIn(entries, unmet) };
  return perform(name(decode(folder)), about, prepare, act);
}

/** Return the confirmation field. The browser blocks the form until the user has typed `number`. */
const typed = (number) => [
  h("label", { key: "for typed", for: "typed" }, `Type ${number} to delete them`),
  h("input", {
    key: "typed",
    id: "typed",
    required: true,
    pattern: number,
    title: number,
    inputmode: "numeric",
    autocomplete: "off",
  }),
];

/** Describe the concurrent change that made the deletion's condition false. */
function changedIn(entries, { clause }) {
  const key = clause && entries[clause - 1].key;
  return key
    ? `somebody has just changed ${plain(fromBase64(key))}`
    : "somebody has just added or deleted a key";
}
