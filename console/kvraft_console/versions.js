// A key's versions: who changed the key and when, and what each change did.

import { difference } from "./diff.js";
import { h } from "./dom.js";
import { ofKey } from "./ranges.js";
import { restore } from "./restore.js";
import { count, decode, equal } from "./text.js";
import { CAUSES, Timeline, timeOf } from "./timeline.js";
import { previewOfChange } from "./values.js";
import { more } from "./view.js";

const PAGE = 10;

export class Versions {
  #key;
  #timeline;
  #hooks;
  /** The open `change` and its rendered `diff`, which is cached because values may be large. */
  #open = {};
  #lacksQuorum = false;

  /** `hooks` has the functions `redraw` and `reload`. */
  constructor(key, hooks) {
    this.#key = key;
    this.#timeline = new Timeline(ofKey(decode(key)), PAGE);
    this.#hooks = hooks;
  }

  /** Load the new changes. Without a quorum, the list says why they are missing. */
  async update(signal) {
    try {
      await this.#timeline.update(signal);
      this.#lacksQuorum = false;
    } catch (problem) {
      if (problem.reason !== "NO_QUORUM") throw problem;
      this.#lacksQuorum = true;
    }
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
      (timeline.isLoaded || this.#lacksQuorum) &&
      h(
        "section.history",
        { key: "history" },
        h("h3", null, "Versions"),
        this.#lacksQuorum && h("p.note", { key: "quorum" }, "The node cannot load versions without a quorum."),
        timeline.isLoaded && [
          h("ol.versions", { key: "list" }, this.#shown().map((each) => this.#line(each, current, mayRestore))),
          timeline.next ? more(timeline.next, older) : h("p.note", { key: "end" }, timeline.end),
        ],
      )
    );
  }

  /** Return the versions to list. The open version stays, even if newer ones have pushed it off the list. */
  #shown() {
    const [all, { change }] = [this.#all(), this.#open];
    return change && !all.some(({ id }) => id === change.id) ? [...all, { ...change, isApart: true }] : all;
  }

  /** Return the changes, followed by the version that the oldest change replaced. */
  #all() {
    const { changes, next } = this.#timeline;
    const entry = !next && changes.at(-1)?.previous;
    return entry ? [...changes, { id: "first", revision: entry.revision, entry, isFirst: true }] : changes;
  }

  #line(change, current, mayRestore) {
    const { id, revision, user, cause, entry } = change;
    const isOpen = this.#open.change?.id === id;
    const toggle = () => {
      const diff = difference(change.previous?.value ?? null, entry?.value ?? null);
      this.#open = isOpen ? {} : { change, diff };
      this.#hooks.redraw();
      document.querySelector(".versions .opened")?.scrollIntoView({ block: "nearest" });
    };
    const what = entry ? previewOfChange(change.previous?.value, entry.value) : h("b", null, "deleted");
    const isSame = current && entry && equal(current.value, entry.value) && current.lease === entry.lease;
    const canRestore = mayRestore && entry && !isSame;
    return h(
      isOpen ? "li.opened" : "li",
      { key: id },
      change.isApart && h("p.note.apart", { key: "apart" }, "The versions in between are not shown."),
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

  async #restore(entry) {
    await restore(this.#key, entry);
    this.#hooks.reload();
  }
}
