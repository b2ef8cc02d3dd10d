// The dead letters of queues: the items that have used all their attempts.

import { mayChangeKey } from "./access.js";
import { equals, perform } from "./actions.js";
import { h, name, table } from "./dom.js";
import { rpc } from "./mutations.js";
import { boundOf, bytesAt } from "./ranges.js";
import { encode, fromBase64, toBase64 } from "./text.js";
import { preview } from "./values.js";
import { linkToKey } from "./view.js";

/** Render a list of DeadLetter messages. `changed` is called after the user has acted on one. */
export const deadLetters = (letters, changed) =>
  letters.length
    ? table(
        ["Item", "Body", "Last error", "Attempts", "Actions"],
        letters.map((each) => row(letterOf(each), changed)),
      )
    : h("p.empty", { key: "none" }, "No queue has a dead letter.");

/** Add the parts of a dead letter's key, `QUEUE/dead/ID/ATTEMPTS`, and the key that would requeue it. */
function letterOf({ entry, error }) {
  const [, queue, id, attempts] = boundOf(fromBase64(entry.key)).match(/^(.*)\/dead\/([^/]+)\/(\d+)$/s);
  return { entry, error, attempts, queue: bytesAt(queue), id: bytesAt(id), ready: bytesAt(`${queue}/ready/${id}/0`) };
}

function row(letter, changed) {
  const { entry, error, attempts, queue, id, ready } = letter;
  const button = (text, action) => h("button", { type: "button", onclick: () => action(letter).then(changed) }, text);
  const mayRemove = [entry, error].every(({ key }) => mayChangeKey(fromBase64(key)));
  return {
    key: entry.key,
    cells: [
      [h("a", { href: linkToKey(encode(fromBase64(entry.key))) }, name(queue)), h("p.soft.mono", null, name(id))],
      preview(fromBase64(entry.value)),
      h("span.soft", null, name(fromBase64(error.value))),
      attempts,
      mayRemove
        ? h("span.actions", null, mayChangeKey(ready) && button("Retry", retry), button("Discard", discard))
        : "–",
    ],
  };
}

function retry(letter) {
  const put = { key: toBase64(letter.ready), value: letter.entry.value };
  const text = "The item returns to its queue with all attempts, and a worker handles it again.";
  return remove(letter, ["Retry", "Requeueing", "requeued"], text, [put]);
}

const discard = (letter) =>
  remove(letter, ["Discard", "Discarding", "discarded"], "The item and its error are deleted.", []);

/** Delete a dead letter and apply `puts`, if the dead letter is unchanged and no other item is overwritten. */
function remove({ entry, error, queue, id }, verbs, text, puts) {
  const act = async (send) => {
    const vacant = puts.map(({ key }) => equals(key, "TARGET_COUNT", 0));
    const condition = { all: { parts: [equals(entry.key, "TARGET_MOD_REVISION", entry.modRevision), ...vacant] } };
    const then = [{ delete: { key: entry.key } }, { delete: { key: error.key } }, ...puts.map((put) => ({ put }))];
    await send(rpc("KVService/Txn", { condition, then }));
    return `The item is ${verbs[2]}.`;
  };
  const conflict = ({ clause }) =>
    clause
      ? "another item with this ID is waiting; retry after a worker has taken it"
      : "somebody has just retried or discarded the item";
  const subject = ["the item ", name(id), " of ", name(queue)];
  return perform(subject, { verbs, conflict }, () => h("p", { key: "text" }, text), act);
}
