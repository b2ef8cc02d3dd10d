"""Random sequences of what users, other programs and the network do to the console's editor.

The checks compare the page with the key's history in the store. They read nothing of the console's
own state, so that they can also judge the console of a release.
"""

import json
import re
from collections import Counter
from enum import StrEnum
from itertools import count
from random import Random

from tests.harness.waiting import LIMIT_S, until
from tests.support.console.site import ALL_KEYS, USERS, Visitor

STEPS = 7
STUCK_S = 5.0
"""How long a console that is known to lose reports gets for one."""
FOLDERS = count()
PENDING = "/Saving…|Still saving|Still checking/.test(document.body.innerText)"
SIGHT = """(() => {
  const text = (selector) => document.querySelector(selector)?.innerText ?? "";
  const number = (label, selector) => text(selector).match(label)?.[1].replaceAll(",", "") ?? 0;
  return {
    typed: document.getElementById("mine")?.value ?? null,
    shown: Number(number(/Revision\\s+([\\d,]+)/, ".facts")),
    theirs: Number(number(/revision ([\\d,]+)/, ".theirs h3")),
    panel: text(".entry"),
    said: text(".entry .said"),
    bar: text("#writes"),
  };
})()"""


class Fault(StrEnum):
    TEXT = "the stored text is not the text on the page"
    OVERWRITE = "a save replaced a version that the user had not seen"
    FALSE_REPORT = "the report of a save is false"
    NO_REPORT = "a write is not reported"
    LEAK = "the page shows another user's unsaved text"
    DRAFT = "the editor lost or changed the user's text"
    PERMANENT = "a key came back without the warning that it will never expire"


class ViolationError(AssertionError):
    def __init__(self, fault: Fault, story: str) -> None:
        super().__init__(f"{fault}: {story}")
        self.fault = fault


class Sequence:
    """One seed's steps on two new keys, in a page that is open: a page load costs most of a second.

    `seen` counts the steps and the outcomes of the saves. The `tolerated` faults do not end the
    sequence, so that a faulty console can show its other faults.
    """

    def __init__(self, visitor: Visitor, seed: int, seen: Counter[str], tolerated=()) -> None:
        self.tolerated = tolerated
        self.visitor, self.page, self.kv = visitor, visitor.page, visitor.site.kv
        self.random, self.seen, self.story = Random(seed), seen, [f"seed {seed}"]
        self.folder = f"sequence-{next(FOLDERS)}/"
        self.keys = [f"{self.folder}{name}" for name in ("one", "two")]
        self.user, self.key = USERS[0], self.keys[0]
        """The key is None while another view is open."""
        self.numbers = count()
        self.drafts: dict[tuple[str, str], str] = {}
        """The text of each user's open editors."""
        self.authors: dict[str, str] = {}
        """The user who typed each word."""

    def run(self) -> None:
        for user in USERS:
            self.kv.access.set_role(user, ALL_KEYS)
        for key in self.keys:
            self.kv.put(key, "first")
        self.user = self.page.tell("document.querySelector('#session span').innerText")
        self.visitor.refresh()
        self._go(self.key)
        self._take(self.type)
        weights = {
            self.type: 4, self.save: 8, self.cancel: 1, self.navigate: 3, self.reload: 2,
            self.change_rights: 4, self.change_user: 1, self.rival: 6, self.expire: 1,
        }  # fmt: skip
        for step in self.random.choices([*weights], [*weights.values()], k=STEPS):
            self._take(step)
            if self.key and (draft := self.drafts.get((self.user, self.key))):
                self._require(self.visitor.typed() == draft, Fault.DRAFT, draft)

    def _take(self, step) -> None:
        self._note(step.__name__)
        step()
        page = self.visitor.everything()
        for word, user in self.authors.items():
            if user != self.user and word in page:
                stored = (it.entry.value for key in self.keys for it in self.kv.history(key).events)
                self._require(any(word.encode() in it for it in stored), Fault.LEAK, word)

    def _note(self, what: str) -> None:
        self.story.append(what)
        self.seen[what] += 1

    def _require(self, holds: bool, fault: Fault, *facts: object) -> None:
        if not holds and fault not in self.tolerated:
            raise ViolationError(fault, f"{', '.join(self.story)}: {facts}")

    # -- The user's steps

    def type(self) -> None:
        """Add a word. A new edit first gets a note of the revision that the page showed."""
        if not self.key:
            self._go(self.random.choice(self.keys))
        word = f"<{self.user}{next(self.numbers)}>"
        self.authors[word] = self.user
        if self.visitor.typed() is None:
            if not (before := self._press("Edit", "Create it")):
                return  # the user may only read
            self._require(self.visitor.typed() is not None, Fault.DRAFT, "the editor did not open")
            word = f" base={before['shown']} {word}"
        self.page.tell("mine.focus(); mine.setSelectionRange(1e6, 1e6)")
        self.page.write(word)
        self.drafts[self.user, self.key] = self.visitor.typed()

    def cancel(self) -> None:
        if self._press("Cancel", "Keep theirs"):
            draft = self.drafts.pop((self.user, self.key), None)
            if self.random.random() < 0.5 and self._press("Continue editing"):
                self.drafts[self.user, self.key] = self.visitor.typed() or draft

    def navigate(self) -> None:
        self._go(self.random.choice([*self.keys, None]))

    def leave_and_return(self) -> None:
        key = self.key
        self._go(None)
        self._go(key)

    def reload(self) -> None:
        self.visitor.reload()
        self._await_view()

    def change_user(self) -> None:
        (self.user,) = {*USERS} - {self.user}
        self.visitor.log_in_as(self.user)
        self._await_view()

    def save(self) -> None:
        if (self.user, self.key) not in self.drafts or self.random.random() < 0.5:
            self._take(self.type)
        while self._press("Dismiss"):
            pass
        user, key = self.user, self.key
        hold = self.random.choice([None, None, "request", "response"])
        lose = self.random.choice([None, None, None, "request", "response"])
        self.visitor.disturb(hold=hold, lose=lose, answer=self.random.choice([None, 502, 200]))
        since = self.kv.put(f"{self.folder}clock", "").mod_revision
        if not (before := self._press("Save", "Save mine", "Create")):
            return
        if lose:
            self._note(f"lost {lose}")
        if hold:
            self._while_held()
        if self.user != user:
            self._take(self.change_user)
        self._await_report()
        self._judge(key, since, before)
        if self.key == key and self.visitor.text(".theirs") and self.random.random() < 0.7:
            self._take(self.random.choice([self.reload, self.leave_and_return, self.rival]))
            self._take(self.save)

    def _await_report(self) -> None:
        limit_s = STUCK_S if Fault.NO_REPORT in self.tolerated else LIMIT_S
        try:
            until(lambda: self.page.tell(f"network.writes === 0 && !{PENDING}"), limit_s)
        except AssertionError:
            self._require(False, Fault.NO_REPORT, "it stays pending")

    def _while_held(self) -> None:
        self.page.until("!!network.release")
        user = self.user
        steps = (self.navigate, self.rival, self.change_rights, self.reload, self.change_user)
        for step in self.random.choices(steps, (4, 4, 2, 2, 1), k=self.random.randint(1, 2)):
            self._take(step)
            if self.user == user and self.page.tell("!!network.release"):
                self._require(self.page.tell(PENDING), Fault.NO_REPORT, "while pending")
        self._note("release")
        self.page.tell("network.release?.()")  # a reload has ended the request

    def _judge(self, key: str, since: int, before: dict) -> None:
        after = self.page.tell(SIGHT)
        events = [it for it in self.kv.history(key).events if it.entry.mod_revision > since]
        applied = [it for it in events if it.user == self.user]
        self._require(len(applied) <= 1, Fault.OVERWRITE, "applied twice", applied)
        for event in applied:
            stored = event.entry.value.decode()
            self._require(stored == before["typed"], Fault.TEXT, stored, before)
            base = int(re.findall(r"base=(\d+)", stored)[-1])
            if event.previous:
                is_seen = event.previous.mod_revision == (before["theirs"] or base)
                self._require(is_seen, Fault.OVERWRITE, event.previous, before)
            else:
                self._require(
                    not base or "never expire" in before["panel"], Fault.PERMANENT, before
                )
            del self.drafts[self.user, key]
        report = after["bar"] + (after["said"] if self.key == key else "")
        is_closed = self.key == key and after["typed"] is None
        says_saved = "Saved." in report or (is_closed and not report)
        says_not_saved = "Not saved" in report
        self._require(says_saved or says_not_saved, Fault.NO_REPORT, after)
        is_false = says_not_saved if applied else says_saved
        self._require(not is_false, Fault.FALSE_REPORT, applied, after)
        self._note("saved" if applied else "not saved")
        if before["theirs"] and applied:
            self._note("saved after a conflict")

    # -- The steps of others

    def change_rights(self) -> None:
        writes = ["write *"] if self.random.random() < 0.8 else []
        self.kv.access.set_role(self.user, ["read *", *writes, f"lock {next(self.numbers)}"])
        self.visitor.refresh()
        self._await_view()

    def rival(self) -> None:
        """Write the key, sometimes with the very text that the user has typed, or delete it."""
        key, kind = self.key or self.keys[0], self.random.random()
        value = f"rival{next(self.numbers)}"
        if kind < 0.15:
            self.kv.delete(key)
            return
        if kind < 0.5:
            value = self.drafts.get((self.user, key), value)
        self.kv.put(key, value)

    def expire(self) -> None:
        """Give the key a lease, and let it expire while the user types."""
        key = self.key or self.keys[0]
        self.kv.put(key, f"leased{next(self.numbers)}", ttl=1)
        self._go(key)
        self._take(self.type)
        until(lambda: self.kv.get(key) is None)

    # -- The page

    def _fragment(self) -> str:
        if not self.key:
            return "leases"
        return f"keys?{self.random.choice(['', f'prefix={self.folder}&'])}key={self.key}"

    def _go(self, key: str | None) -> None:
        self.key = key
        fragment = json.dumps(f"#{self._fragment()}")
        self.page.tell(
            f"window.isThere = location.hash === {fragment}; location.hash = {fragment};"
            "addEventListener('hashchange', () => (isThere = true), { once: true })"
        )
        self.page.until("isThere")
        self._await_view()

    def _await_view(self) -> None:
        if self.key:
            title = f"document.querySelector('.entry h2')?.innerText === '{self.key}'"
            self.page.until(f"{title} && !!document.querySelector('.entry :is(#mine, .history)')")
        else:
            self.visitor.shows("Leases")

    def _press(self, *labels: str) -> dict | None:
        """Click a button if it is there, and return what the page showed at that very moment."""
        return self.page.tell(
            f"((button, sight) => button && (button.click(), sight))("
            f"[...document.querySelectorAll('button:enabled')]"
            f".find((it) => {json.dumps(labels)}.includes(it.innerText)), {SIGHT})"
        )
