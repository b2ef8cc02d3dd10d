// A key's versions: who changed the key and when, what each change did, and restoring a version.

import { perform } from "./actions.js";
import { read } from "./api.js";
import { difference } from "./diff.js";
import { h, name } from "./dom.js";
import { put } from "./mutations.js";
import { ofKey } from "./ranges.js";
import { count, decode, equal } from "./text.js";
import { CAUSES, Timeline, timeOf } from "./timeline.js";
import { previewOfChange } from "./values.js";
import { more } from "./view.js";

const PAGE = 10;

export class Versions {
  #key;
  #timeline;
  #hooks;
  /** The open version and its rendered difference, which is cached because values may be large. */
  #open = {};

  /** `hooks` has the functions `redraw` and `reload`. */
  constructor(key, hooks) {
    this.#key = key;
    this.#timeline = new Timeline(ofKey(decode(key)), PAGE);
    this.#hooks = hooks;
  }

  update(signal) {
    return this.#timeline.update(signal);
  }

  /** The revision of the key's latest change that the history has shown. */
  get latest() {
    return this.#timeline.changes[0]?.revision ?? 0;
  }

  /** Return the change that wrote an entry, if the history still has it. */
  changeOf({ revision }) {
    return this.#timeline.changes.find((change) => change.revision === revision);
  }

  /** Render the list. `current` is the key's entry, or null. */
  draw(current, mayRestore) {
    const timeline = this.#timeline;
    const older = () => {
      timeline.extend();
      this.#hooks.reload();
    };
    return (
      timeline.isLoaded &&
      h(
        "section.history",
        { key: "history" },
        h("h3", null, "Versions"),
        h("ol.versions", null, this.#all().map((each) => this.#line(each, current, mayRestore))),
        timeline.next ? more(timeline.next, older) : h("p.note", { key: "end" }, timeline.end),
      )
    );
  }

  /** Return the changes, followed by the version that the oldest change replaced. */
  #all() {
    const { changes, next } = this.#timeline;
    const entry = !next && changes.at(-1)?.previous;
    return entry ? [...changes, { id: "first", revision: entry.revision, entry, isFirst: true }] : changes;
  }

  #line(change, current, mayRestore) {
    const { id, revision, user, cause, entry } = change;
    const isOpen = this.#open.id === id;
    const toggle = () => {
      const diff = difference(change.previous?.value ?? null, entry?.value ?? null);
      this.#open = isOpen ? {} : { id, diff };
      this.#hooks.redraw();
      document.querySelector(".versions .opened")?.scrollIntoView({ block: "nearest" });
    };
    const what = entry ? previewOfChange(change.previous?.value, entry.value) : h("b", null, "deleted");
    const canRestore = mayRestore && entry && !(current && equal(current.value, entry.value));
    return h(
      isOpen ? "li.opened" : "li",
      { key: id },
      h(
        "button.version",
        { key: "summary", type: "button", "aria-expanded": String(isOpen), onclick: toggle },
        h("span.when", null, timeOf(change)),
        h("span.by", null, user),
        h("span.what", null, what, CAUSES[cause] && ` (${CAUSES[cause]})`),
        h("span.soft.revision", null, revision === current?.revision ? "current" : count(revision)),
      ),
      isOpen && [
        change.isFirst && h("p.note", { key: "first" }, "The change that wrote this version is no longer kept."),
        this.#open.diff.cloneNode(true),
        canRestore &&
          h("button", { key: "restore", type: "button", onclick: () => this.#restore(entry) }, "Restore this version"),
      ],
    );
  }

  /** Write an earlier value again, if the key does not change after the user has seen the difference. */
  async #restore({ value, revision }) {
    const key = this.#key;
    let current;
    const prepare = async () => {
      current = (await read(key)).entry;
      const text = current ? "replaces the current value" : "creates the key again, without a lease";
      return [
        h("p", { key: "text" }, `The value of revision ${count(revision)} ${text}:`),
        difference(current?.value ?? null, value),
      ];
    };
    const act = async (send) => {
      await send(put(key, current, value));
      return "The version is restored.";
    };
    const about = { verbs: ["Restore", "Restoring", "restored"], conflict: () => "somebody has just changed the key" };
    await perform(name(decode(key)), about, prepare, act);
    this.#hooks.reload();
  }
}
