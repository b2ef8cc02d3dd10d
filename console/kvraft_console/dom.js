// DOM helpers. Data is inserted only as text nodes, never as HTML.

import { visible } from "./text.js";

const HANDLERS = ["onclick", "onsubmit", "oninput", "onchange", "onkeydown"];
const SVG = "http://www.w3.org/2000/svg";
const SVG_TAGS = new Set(["svg", "path"]);

const flat = (children) => children.flat(Infinity).filter((each) => each != null && each !== false);

/** Make an element: `h("a.soft", { href }, "text", [more])`. `key` identifies it among its siblings. */
export function h(name, given, ...children) {
  const [tag, ...classes] = name.split(".");
  const element = SVG_TAGS.has(tag) ? document.createElementNS(SVG, tag) : document.createElement(tag);
  if (classes.length) element.setAttribute("class", classes.join(" "));
  for (const [property, value] of Object.entries(given ?? {})) {
    if (property === "key" || HANDLERS.includes(property)) element[property] = value;
    else if (property === "value" && tag === "textarea") element.value = value;
    else if (value === true) element.setAttribute(property, "");
    else if (value != null && value !== false) element.setAttribute(property, value);
  }
  element.append(...flat(children));
  return element;
}

/** Return the `dir` attribute for a text. Long texts get "ltr", because detecting their direction takes seconds. */
export const directionOf = (text) => (text.length < 100_000 ? "auto" : "ltr");

/** Render a key, lock name or owner, with invisible characters shown as escapes. */
export function name(bytes) {
  const parts = visible(bytes);
  return h(
    "bdi.name",
    null,
    parts.map((part) => (part.escape ? h("i", null, part.escape) : part)),
  );
}

/**
 * Update `parent` to have these children. Matching elements are kept, with their focus, text and selection. An
 * element that the caller reuses must be passed directly in `children`, because wrapping it in a new element would
 * move it.
 */
export function show(parent, ...children) {
  const wanted = flat(children).map((each) => (each instanceof Node ? each : new Text(each)));
  const keys = new Map(
    [...parent.childNodes].filter((each) => each.key != null).map((each) => [each.key, each]),
  );
  const staying = new Set(wanted.map((each) => each.key));
  for (const [key, child] of keys) if (!staying.has(key)) child.remove();
  let next = parent.firstChild;
  for (const fresh of wanted) {
    const old = fresh.key == null ? next : keys.get(fresh.key);
    if (!old || !alike(old, fresh)) {
      parent.insertBefore(fresh, next);
      continue;
    }
    if (old === next) next = next.nextSibling;
    else parent.insertBefore(old, next);
    update(old, fresh);
  }
  while (next) {
    const gone = next;
    next = next.nextSibling;
    gone.remove();
  }
}

const alike = (old, fresh) =>
  old === fresh || (old.nodeName === fresh.nodeName && old.key === fresh.key);

function update(old, fresh) {
  if (old === fresh) return;
  if (old instanceof Text) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  for (const { name: each } of [...old.attributes])
    if (!fresh.hasAttribute(each)) old.removeAttribute(each);
  for (const { name: each, value } of fresh.attributes) {
    if (old.getAttribute(each) !== value) old.setAttribute(each, value);
  }
  for (const each of HANDLERS) old[each] = fresh[each];
  // A search field is ahead of the page's state while the user types in it.
  const isAhead = old.type === "search" && old === document.activeElement;
  if (old.nodeName === "INPUT" && !isAhead && old.value !== fresh.value) old.value = fresh.value;
  if (old.nodeName === "TEXTAREA" && old.value !== fresh.value) old.value = fresh.value;
  if (old.nodeName === "INPUT") old.checked = fresh.checked;
  show(old, ...fresh.childNodes);
}

/** Move the focus to an item that the user has opened, and scroll its beginning into view. */
export function reveal(element) {
  element.focus({ preventScroll: true });
  const { top } = element.getBoundingClientRect();
  const hidden = document.querySelector("header").getBoundingClientRect().bottom;
  if (top < hidden || top > innerHeight / 2) scrollBy(0, top - hidden - 16);
}

// -- Tables and dialogs

/**
 * Create a table. On a narrow screen, each row becomes a card that repeats the column titles. Each row is `{ key,
 * cells, chosen }`, and its first cell is the row header.
 */
export function table(titles, rows) {
  const row = ({ key, cells: [first, ...others], chosen }) =>
    h(
      "tr",
      { key, "aria-current": chosen && "true" },
      h("th", { scope: "row" }, first),
      others.map((cell, index) =>
        h("td", { "data-title": titles[index + 1] }, h("div", null, cell)),
      ),
    );
  return h(
    "div.scroll",
    { key: "table" },
    h(
      "table",
      null,
      h(
        "thead",
        null,
        h(
          "tr",
          null,
          titles.map((title) => h("th", { scope: "col" }, title)),
        ),
      ),
      h("tbody", null, rows.map(row)),
    ),
  );
}

/** Close a dialog when the URL changes, because the dialog belongs to the previous page. */
export function closeOnNavigation(dialog) {
  const close = () => dialog.close("");
  addEventListener("hashchange", close);
  dialog.addEventListener("close", () => removeEventListener("hashchange", close));
}

/**
 * Show a dialog with the given buttons (`{ value: text }`). Returns the chosen value, or "" if the user cancels.
 * The Enter key never triggers a `delete` button.
 */
export function choose(title, content, buttons) {
  const [first] = Object.keys(buttons);
  const dialog = h(
    "dialog",
    { "aria-labelledby": "question" },
    h(
      "form",
      { method: "dialog" },
      h("h2", { id: "question" }, title),
      content,
      h(
        "div.actions",
        null,
        Object.entries(buttons).map(([value, text]) =>
          h(value === first ? "button.primary" : "button", { value }, text),
        ),
        h("button", { value: "", autofocus: first === "delete" }, "Cancel"),
      ),
    ),
  );
  closeOnNavigation(dialog);
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(dialog.returnValue);
    });
  });
}
