// The Keys view: a paginated list of the folders and keys under a prefix, beside a panel for the selected key.

import { Problem, ask, call, dataOf, mutate, outcomeOf, readable, write } from "./api.js";
import { h, name, show, valueField } from "./dom.js";
import { back, openEntry } from "./entry.js";
import { bytesOf, count, decode, encode, fromBase64, plain, textOf, toBase64 } from "./text.js";
import { filter, linkTo, linkToKey, perform, refresh } from "./view.js";

const EVERY_MS = 5000;
const PAGE = 100;
/** The currently displayed key list. */
let list = {};
/** The open key, which receives the focus when the user returns to the list. */
let opened;

export function keys(view, given, signal) {
  const { prefix = "", key } = given;
  if (list.prefix !== prefix) list = { prefix, pages: 0, wanted: 1 };
  const panel = panelIn(view, given);
  const more = () => {
    list.wanted += 1;
    again();
  };
  const remove = async () => {
    await removeFolder(prefix);
    changed();
  };
  const redraw = () => show(view, draw(given, panel, { more, remove }));
  redraw();
  if (!key && opened) linkIn(view, linkTo("keys", { prefix, key: opened }))?.focus();
  opened = key;
  const again = refresh(signal, EVERY_MS, () => load(prefix, signal), redraw);
  const changed = () => {
    list.pages = 0;
    again();
  };
  if (given.new) creation(panel, prefix);
  else if (key) openEntry(panel, key, signal, changed);
}

/**
 * Load the next page if the user requested it. A single page is refreshed, but a list of several pages stays at its
 * original revision.
 */
async function load(prefix, signal) {
  const known = list;
  const isNext = known.pages > 0 && known.wanted > known.pages;
  if (known.pages > 1 && !isNext) return;
  const first = `/v1/kv?prefix=${prefix}&delimiter=/&limit=${PAGE}`;
  try {
    const page = await readable(
      (isOwn) => ask(`${isNext ? known.next : first}${isOwn ? "&serializable=true" : ""}`, { signal }),
      (answer) => answer.age_ms,
    );
    known.rows = isNext ? [...known.rows, ...rowsOf(page)] : rowsOf(page);
    known.pages = isNext ? known.pages + 1 : 1;
    known.wanted = known.pages;
    known.next = page.next?.slice(page.next.indexOf("/v1/kv?")); // strip a proxy's path prefix
  } catch (problem) {
    if (problem.status !== 410) throw problem;
    known.pages = 0; // the list's revision was compacted, so reload from the first page
  }
}

const linkIn = (view, href) =>
  [...view.querySelectorAll(".names a")].find((each) => each.getAttribute("href") === href);

/** Return the panel of the selected key. The element is reused while the list changes. */
function panelIn(view, { key, new: isNew }) {
  const id = isNew ? "new" : `key ${key}`;
  const old = view.querySelector(".entry");
  return old && old.key === id ? old : h("section.entry", { key: id, "aria-label": "Key" });
}

/** Return a page's folders and keys, sorted bytewise like the store. */
function rowsOf({ keys: entries, folders }) {
  const rows = [
    ...entries.map((entry) => ({ bytes: dataOf(entry, "key"), hasLease: Boolean(entry.lease_id) })),
    ...folders.map((folder) => ({
      bytes: dataOf(typeof folder === "string" ? { name: folder } : folder, "name"),
      isFolder: true,
    })),
  ];
  return rows.sort((one, other) => compare(one.bytes, other.bytes));
}

function compare(one, other) {
  const at = one.findIndex((byte, index) => byte !== other[index]);
  return at < 0 ? one.length - other.length : one[at] - (other[at] ?? -1);
}

function draw({ prefix = "", key, new: isNew }, panel, { more, remove }) {
  const folder = prefix.slice(0, prefix.lastIndexOf("/") + 1);
  return [
    h(
      "section.list",
      { key: "list" },
      h(
        "div.title",
        null,
        h("h1", null, "Keys"),
        folder &&
          folder === prefix &&
          list.rows?.length > 0 &&
          h("button", { type: "button", onclick: remove }, "Delete folder"),
        h("a.button", { href: linkTo("keys", { prefix, new: "1" }) }, "New key"),
      ),
      crumbs(folder),
      filter("keys", prefix, folder),
      list.rows &&
        (list.rows.length
          ? h(
              "ul.names",
              { key: "rows", onkeydown: arrows },
              list.rows.map((row) => line(row, folder, prefix, key)),
            )
          : h("p.empty", { key: "none" }, prefix ? "No key has this prefix." : "The store is empty.")),
      list.next && h("button.more", { key: "more", type: "button", onclick: more }, "Show more"),
    ),
    key || isNew
      ? panel
      : h(
          "section.entry.none",
          { key: "none" },
          h("p.empty", null, "Choose a key to see its value."),
        ),
  ];
}

function crumbs(folder) {
  const parts = folder.split("/").slice(0, -1);
  return h(
    "nav.crumbs",
    { "aria-label": "Folder" },
    h("a", { href: linkTo("keys") }, "All keys"),
    parts.map((part, index) => {
      const path = `${parts.slice(0, index + 1).join("/")}/`;
      return h("a", { href: linkTo("keys", { prefix: path }) }, name(decode(`${part}/`)));
    }),
  );
}

function line({ bytes, isFolder, hasLease }, folder, prefix, chosen) {
  const path = encode(bytes);
  const href = linkTo("keys", isFolder ? { prefix: path } : { prefix, key: path });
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
  const act = async (waiting) => {
    const equal = (key, target, integer) => ({
      clause: { key, target, operator: "OPERATOR_EQUAL", operands: [{ integer }] },
    });
    const parts = [
      equal(prefix, "TARGET_COUNT", entries.length),
      ...entries.map(({ key, modRevision }) => equal(key, "TARGET_MOD_REVISION", modRevision)),
    ];
    const request = { prefix, condition: { all: { parts } } };
    const { deleted, unmet } = await mutate("KVService/Delete", request, waiting);
    if (unmet) throw new Problem({ detail: changedIn(entries, unmet) });
    return `${count(deleted, "key")} deleted.`;
  };
  const title = ["Delete ", name(decode(folder)), "?"];
  return perform(title, ["Delete", "Deleting", "deleted"], prepare, act);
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

// -- Creating a key, which succeeds only if the key does not exist

/** Render the form for a new key in `panel`, with `prefix` as the initial name. */
function creation(panel, prefix) {
  if (panel.firstChild) return;
  const key = h("input", {
    id: "name",
    key: "name",
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: "false",
  });
  const value = valueField("", 10);
  key.value = textOf(decode(prefix)) ?? "";
  const create = async () => {
    const path = encode(bytesOf(key.value));
    redraw("Creating…", true);
    try {
      await write(path, null, bytesOf(value.value));
      location.replace(linkToKey(path));
    } catch (problem) {
      redraw(
        problem.status === 412
          ? [
              "Not created: there is already a key of this name. ",
              h("a", { href: linkToKey(path) }, "Show it"),
            ]
          : outcomeOf(problem, "created"),
      );
    }
  };
  const redraw = (said, isBusy = false) =>
    show(
      panel,
      back(prefix),
      h("h2", { key: "title" }, "New key"),
      h("label", { key: "for name", for: "name" }, "Name"),
      key,
      /^\s|\s$/.test(key.value) &&
        h("p.soft", { key: "blank" }, "The name starts or ends with whitespace."),
      h("label", { key: "for value", for: "mine" }, "Value"),
      value,
      said && h("p.said", { key: "said", role: "alert" }, said),
      h(
        "div.actions",
        { key: "actions" },
        h(
          "button.primary",
          { type: "button", disabled: isBusy || !key.value, onclick: create },
          "Create",
        ),
        h("a.button", { href: linkTo("keys", { prefix }) }, "Cancel"),
      ),
    );
  key.oninput = () => redraw();
  redraw();
  key.focus();
}
