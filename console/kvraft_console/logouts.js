// Keeps a user's keys from the next user of the tab. A page cannot delete entries of the tab's history, so each entry
// records the number of logouts before it, and loses its fragment when it is opened after a further logout.

const PLACE = "kvraft-logouts";
const logouts = () => Number(sessionStorage.getItem(PLACE));
const logoutsAtLoad = logouts();

/** Remove the URL's fragment if an earlier user has opened it. Otherwise assign the URL to the present user. */
export function claimUrl() {
  const isEarlier = (history.state?.logouts ?? logouts()) !== logouts();
  history.replaceState({ logouts: logouts() }, "", isEarlier ? location.pathname + location.search : location.href);
}

function restart() {
  document.body.hidden = true;
  document.title = "kvraft";
  claimUrl();
  location.reload();
}

/** Load the page again, without any trace of the present user. */
export function forgetUser() {
  claimUrl();
  sessionStorage.setItem(PLACE, logouts() + 1);
  restart();
}

// The Back button can return to a page that the browser has kept in memory since before the logout.
addEventListener("pageshow", () => logouts() !== logoutsAtLoad && restart());
