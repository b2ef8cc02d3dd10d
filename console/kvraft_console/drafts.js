// Text that the user has typed and not saved. It survives navigation, a reload and an expired login.

const PLACE = "kvraft-drafts";
const drafts = new Map(JSON.parse(sessionStorage.getItem(PLACE) ?? "[]"));

function store() {
  try {
    sessionStorage.setItem(PLACE, JSON.stringify([...drafts]));
  } catch {
    sessionStorage.removeItem(PLACE); // the drafts exceed the browser's quota, and stay in memory only
  }
}

/** Return the draft with this name, which is any JSON data, or undefined. */
export const draft = (name) => drafts.get(name);
export const hasDrafts = () => drafts.size > 0;

/** Replace a draft, or delete it if `content` is null. */
export function keepDraft(name, content) {
  if (content === null) drafts.delete(name);
  else drafts.set(name, content);
  store();
}

export function forgetDrafts() {
  drafts.clear();
  store();
}

// Closing the tab would lose the drafts.
addEventListener("beforeunload", (event) => {
  if ([...drafts.values()].some((each) => !each.isCancelled)) event.preventDefault();
});
