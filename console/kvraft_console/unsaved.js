// The list of the user's unsaved texts, each with a link to its editor.

import { h, name } from "./dom.js";
import { discard } from "./drafts.js";
import { keyOf } from "./edits.js";
import { decode } from "./text.js";
import { linkTo, linkToKey } from "./view.js";

export const unsaved = (edits) =>
  edits.length > 0 &&
  h(
    "section.backlog.unsaved",
    { key: "unsaved" },
    h("p", null, "You have unsaved text:"),
    h("ul", null, edits.map(line)),
  );

function line(edit) {
  const isNew = edit.key === undefined;
  const href = isNew ? linkTo("keys", { prefix: edit.folder, new: "1" }) : linkToKey(edit.key);
  return h(
    "li.title",
    null,
    h("a", { href }, name(decode(keyOf(edit))), isNew && " (new key)"),
    h("button", { type: "button", onclick: () => discard(edit) }, "Discard"),
  );
}
