// Renders a value as JSON, text or bytes.

import { directionOf, h, name } from "./dom.js";
import { indented, looksLikeJson } from "./json.js";
import { bytesOf, hex, size, textOf } from "./text.js";

/** Renders values. `redraw` is called when the user selects another format. */
export class ValueView {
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

// -- The formats, and deciding whether a value can be edited as text

const CONTROL = /[\0-\x08\x0b-\x1f\x7f]/;
/** Number of characters shown initially, because a browser lays out a megabyte of text slowly. */
const SHOWN = 64 * 1024;
const PREVIEW = 120;
/** Number of bytes from which a preview is made, because indentation can take most of them. */
const PREVIEWED = 8 * PREVIEW;
/** Number of characters of a preview that a phone shows. */
const NARROW = 32;
/** Bytes per line of a hex dump. Narrow screens show half as many, without offsets. */
const WIDE = 16;

/** Return the value as `{ text, lineEnd }`, or null if a text area would alter the value. */
export function editable(bytes) {
  const stored = textOf(bytes);
  if (stored === null) return null;
  const lineEnd = stored.includes("\r\n") ? "\r\n" : "\n";
  const text = stored.replaceAll(lineEnd, "\n");
  if (CONTROL.test(text) || text.replaceAll("\n", lineEnd) !== stored) return null;
  return { text, lineEnd };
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

const unindented = (text) => text.trim().replace(/\s+/g, (space) => (space.includes("\n") ? " " : space));

function shortened(text, isCut = false) {
  const characters = Array.from(text.slice(0, PREVIEWED));
  return [name(bytesOf(characters.slice(0, PREVIEW).join(""))), (isCut || characters.length > PREVIEW) && "…"];
}

/** Return a one-line preview of a value. JSON loses its line breaks and indentation. */
export function preview(bytes) {
  if (!bytes.length) return "empty";
  const isCut = bytes.length > PREVIEWED;
  const start = bytes.subarray(0, PREVIEWED);
  const text = textOf(isCut ? start.subarray(0, start.findLastIndex((byte) => byte < 0x80) + 1) : start);
  return text ? shortened(looksLikeJson(text) ? unindented(text) : text, isCut) : size(bytes.length);
}

/** The latest result of `fromChange` for each value, because the lists of changes are redrawn every second. */
const excerpts = new WeakMap();

/** Return a preview that begins where a value differs from `other`, so that long versions look different. */
export function previewOfChange(other, bytes) {
  if (!excerpts.has(bytes) || excerpts.get(bytes).other !== other)
    excerpts.set(bytes, { other, text: fromChange(other, bytes) });
  const { text } = excerpts.get(bytes);
  return text ? ["… ", ...shortened(text)] : preview(bytes);
}

/** Return a value's text from its first change on, or null if the value's beginning is the better preview. */
function fromChange(other, bytes) {
  const [before, after] = [other, bytes].map((each) => (each && each.length <= SHOWN ? textOf(each) : null));
  if (!before || !after || unindented(after).length <= NARROW) return null;
  const [old, lines] = [before, after].map((text) => (indented(text) ?? text).trimEnd().split("\n"));
  const bare = (line) => line?.replace(/,$/, "");
  const changed = lines.findIndex((line, index) => bare(line) !== bare(old[index]));
  if (changed < 0 && lines.length === old.length) return null;
  // If one value only continues the other, both previews begin with the last common line.
  const first = Math.min(changed < 0 ? lines.length - 1 : changed, old.length - 1);
  const [oldRest, rest] = [old, lines].map((each) => Array.from(unindented(each.slice(first).join("\n"))));
  let common = 0;
  while (common < rest.length && rest[common] === oldRest[common]) common += 1;
  const skipped = common > NARROW ? common - NARROW / 2 : 0;
  return first || skipped ? rest.slice(skipped, skipped + PREVIEW + 1).join("").trimStart() : null;
}

/** Render a value in the given format. Long values are truncated unless `all` is true. */
function drawValue(bytes, form, all, showAll) {
  if (!bytes.length) return h("p.empty", { key: "value" }, "The value is empty.");
  const text = formsOf(bytes)[form]();
  const cut = !all && text.length > SHOWN;
  return [
    h(
      "pre.value",
      { key: "value", tabindex: 0, role: "group", "aria-label": "Value", dir: form === "Text" && directionOf(text) },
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
