// The dialog that restores a version of a key: its value, and its lease or the expiry that the user chooses instead.

import { perform } from "./actions.js";
import { read } from "./api.js";
import { difference } from "./diff.js";
import { h, name, show } from "./dom.js";
import { describe } from "./leases.js";
import { KEEP_LEASE, put } from "./mutations.js";
import { clock, count, decode, duration, number } from "./text.js";

/** Write `version` again, if the key does not change after the user has seen the difference. */
export function restore(key, version) {
  let current, expiry;
  const prepare = async () => {
    current = (await read(key)).entry;
    expiry = version.lease ? leased(version, current, await describe(version.lease)) : permanent(current);
    const text = current ? "replaces the current value" : "creates the key again";
    return [
      h("p", { key: "text" }, `The value of revision ${count(version.revision)} ${text}:`),
      difference(current?.value ?? null, version.value),
      expiry.element,
    ];
  };
  const act = async (send) => {
    await send(put(key, current, version.value, expiry.option()));
    return "The version is restored.";
  };
  const about = { verbs: ["Restore", "Restoring", "restored"], conflict: () => "somebody has just changed the key" };
  return perform(name(decode(key)), about, prepare, act);
}

// -- The expiry. Each function returns the `element` that states it, and `option()`, the lease option of the put

const NEVER = "The key will never expire.";

function permanent(current) {
  const loss = current?.lease ? "This version had no lease, so the key loses its current one. " : "";
  return { element: h("p.expiry", { key: "expiry" }, loss, NEVER), option: () => "" };
}

/** `lease` is the description of the version's lease, or null if that lease has ended. */
function leased(version, current, lease) {
  const endsAt = lease && clock(new Date(Date.now() + number(lease.remainingMs)));
  const choice = h(
    "select",
    { key: "choice", id: "expiry", required: true, onchange: () => redraw() },
    h("option", { value: lease ? "lease" : "" }, lease ? "With the lease of this version" : "Choose…"),
    h("option", { value: "ttl" }, "After a new TTL"),
    h("option", { value: "never" }, "Never"),
  );
  const ttl = h("input", { key: "ttl", id: "ttl", type: "number", min: 1, required: true, oninput: () => redraw() });
  const result = () =>
    ({
      lease: `The key will expire at ${endsAt}, in about ${duration(lease?.remainingMs)}, unless its lease is renewed.`,
      ttl: ttl.validity.valid && `The key will expire ${duration(ttl.valueAsNumber * 1000)} after it is restored.`,
      never: NEVER,
    })[choice.value];
  const element = h("div.expiry", { key: "expiry" });
  const redraw = () =>
    show(
      element,
      !lease && h("p", { key: "ended" }, "The lease of this version has ended. Choose a TTL, or no expiry."),
      h("label", { key: "for choice", for: "expiry" }, "The key expires"),
      choice,
      choice.value === "ttl" && [h("label", { key: "for ttl", for: "ttl" }, "TTL in seconds"), ttl],
      h("p", { key: "result", role: "status" }, result()),
    );
  redraw();
  // The lease of a TTL cannot be named in a request, but a key can keep it.
  const own = version.lease === current?.lease ? KEEP_LEASE : `lease=${version.lease}`;
  return { element, option: () => ({ lease: own, ttl: `ttl=${ttl.valueAsNumber}s`, never: "" })[choice.value] };
}
