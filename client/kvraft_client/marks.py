"""What the store keeps of a job or call that runs once: a mark, under `kvraft/once/NAME/KEY`.

It is written before the work begins and replaced when it has ended. `kv.once` and
`kvraft_client.idempotency` share it.
"""
# ruff: noqa: N818 - public names say what happened

import json
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Any, Literal, NamedTuple, Protocol

from kvraft_client.arguments import plain_bytes, plain_json
from kvraft_client.config import check_timeout
from kvraft_client.errors import InvalidRequest, KeyReused, KvraftError, NotApplied
from kvraft_client.fences import Fencing
from kvraft_client.lock_values import JobState
from kvraft_client.operations import Operation
from kvraft_client.policy.retry import Outcome
from kvraft_client.values import Entry

MARKER_PREFIX = b"kvraft/once/"
"""A job's marker is this prefix, its name, a slash and its key, with slashes in the key as `%2F`.
"""


def marker_of(name: bytes, key: bytes) -> bytes:
    """Return where the mark stands. Names and keys with slashes stay distinct."""
    return MARKER_PREFIX + name + b"/" + key.replace(b"%", b"%25").replace(b"/", b"%2F")


def names_of(marker: bytes) -> tuple[bytes, bytes]:
    """Return the name and the key again."""
    name, _, key = marker.removeprefix(MARKER_PREFIX).rpartition(b"/")
    return name, key.replace(b"%2F", b"/").replace(b"%25", b"%")


@dataclass(frozen=True, slots=True)
class Mark:
    """A mark as it is stored; whoever holds `lock` with `token` has written it."""

    state: JobState | Literal["again"]
    """ "again": the next call begins anew."""
    token: int
    lock: str = ""
    """Empty: the lock has the job's name."""
    run: int = 0
    """Which one of the runs under that lock."""
    by: str = ""
    """The process and its task or thread."""
    at: str = ""
    """When it began, by that process's clock."""
    request: str = ""
    """A hash of what was asked for."""
    error: str = ""
    answer: Any = None
    lacks: str = ""
    """Why there is no answer to repeat, though the work is done."""
    fingerprint: str = ""
    """See `Digests`. Release 0.3.0 neither writes nor reads this field and the following ones."""
    final_fingerprint: str = ""
    """The fingerprint at the end of the run, if the function changed an object in its key."""
    arguments: str = ""
    """See `Digests`."""
    answer_type: str = ""
    """The class that `answer` stands for, if the answer is known to be complete. With `lacks`, the
    answer is kept all the same, but only a reader that rebuilds that class may return it."""

    @property
    def is_kept(self) -> bool:
        """Whether a completed run has an answer for repeated calls."""
        return not self.lacks or bool(self.answer_type)

    @property
    def text(self) -> bytes:
        """The stored form, without what is empty. TypeError: the answer is no JSON."""
        found = {each: getattr(self, each) for each in self.__slots__ if each != "answer"}
        found = {name: value for name, value in found.items() if value or name == "token"}
        if self.answer is not None:
            found["answer"] = self.answer
        try:
            return json.dumps(found, default=_plain, allow_nan=False, ensure_ascii=False).encode()
        except (ValueError, RecursionError) as error:  # NaN, a cycle, half a character
            raise TypeError(str(error)) from error


def _plain(value: Any) -> Any:
    """Return what `json.dumps` accepts instead: a pydantic model as it can be read."""
    if not hasattr(value, "model_dump"):
        return plain_json(value)
    found = value.model_dump(mode="json", by_alias=True)
    if type(value).model_validate(found).model_dump(mode="json", by_alias=True) != found:
        raise TypeError(f"{type(value).__name__} does not read what it writes")
    return found


def mark_from(marker: Entry) -> Mark:
    """Read a mark. InvalidRequest: something else stands there."""
    try:
        found = json.loads(marker.value)
        known = {name: found[name] for name in Mark.__slots__ if name in found}
        return Mark(**{"token": 0, **known, "state": found["state"]})
    except (ValueError, TypeError, LookupError) as error:
        raise InvalidRequest(f"{marker.key!r} is no marker of a job: {error}") from error


class Digests(NamedTuple):
    """What a call must have in common with the recorded call under its key."""

    request: str = ""
    """A hash of the request, as release 0.3.0 computes it."""
    fingerprint: str = ""
    """A digest of the objects and secrets whose text does not identify them, if there are any."""
    arguments: str = ""
    """A hash of arguments for which `request` can differ although they are equal."""

    def check(self, marker: bytes, recorded: Mark) -> None:
        """Raise KeyReused unless this call repeats the recorded one."""
        accepted = "", recorded.fingerprint, recorded.final_fingerprint
        if recorded.fingerprint and self.fingerprint not in accepted:
            raise KeyReused(
                f"{marker!r}: the key was used with another object or secret that has the same "
                "text, or the object has changed since. Use the object's ID as the key"
            )
        has_equal_arguments = self.arguments and self.arguments == recorded.arguments
        if self.request != recorded.request and not has_equal_arguments:
            raise KeyReused(f"{marker!r}: the key was used for another request")


def new_mark(token: int, by: bytes, *, lock: str = "", run: int = 0, request: str = "") -> Mark:
    """Return the mark of a run that begins now."""
    at = datetime.now(UTC).isoformat(timespec="seconds")
    return Mark("running", token, lock, run, by.decode(errors="replace"), at, request)


def failed_mark(begun: Mark, error: BaseException, *, again: bool = False) -> Mark:
    """Return the mark of a run that raised an error; `again`: the next call begins anew."""
    told = f"{type(error).__name__}: {error}"[:1_000]
    text = told.encode(errors="backslashreplace").decode()  # file names may have half characters
    return replace(begun, state="again" if again else "failed", error=text)


@dataclass(frozen=True, slots=True)
class Job:
    """A job or call that was begun and has not ended well."""

    name: bytes
    key: bytes
    state: JobState
    """ "running", "failed" or "crashed"."""
    mark: Mark
    marker: Entry


def lock_of(marker: bytes, mark: Mark) -> bytes:
    """Return the lock whose holder wrote the mark."""
    return mark.lock.encode() or names_of(marker)[0]


class StillRunning(NotApplied):
    """Another call with this key is under way, and did not end within `wait`."""

    reason = "RUNNING"


class Unfinished(KvraftError):
    """An earlier call with this key was begun, and did not end well: it may have had an effect.

    It is not repeated until somebody has looked and settled it.
    """

    outcome = Outcome.UNKNOWN
    reason = "UNFINISHED"
    state: JobState = "crashed"
    """ "failed": it raised an error; "crashed": its process died, or was cut off; "running": it has
    ended here, and the store does not know yet."""


def unfinished(marker: bytes, mark: Mark, state: JobState) -> Unfinished:
    """Say what is known of a run that did not end well."""
    name, key = (each.decode(errors="replace") for each in names_of(marker))
    how = f"has failed ({mark.error})" if state == "failed" else f"has {state}"
    begun = f". It was begun by {mark.by} at {mark.at}" if mark.by else ""
    error = Unfinished(
        f"the call of {name!r} with the key {key!r} {how}, and may have had an effect: it is not "
        f"repeated before somebody settles it{begun}"
    )
    error.state = state
    return error


class AnswerNotKept(NotApplied):
    """An earlier call with this key has ended well, but its answer could not be stored."""

    reason = "NOT_KEPT"


KEEP_MIN_S = 1
KEEP_S = 86_400.0
"""How long an answer is kept: a day, the store's longest TTL."""
ANSWER_MAX_BYTES = 1_000_000
"""Larger answers are not kept: a value has at most 1 MiB."""


def as_keep(keep: float | None) -> float | None:
    """Return for how many seconds to keep a mark. What the store would refuse after the work is
    refused before it.
    """
    keep_s = None if keep is None else check_timeout(keep, "keep")
    if keep_s is not None and not KEEP_MIN_S <= keep_s <= KEEP_S:
        raise InvalidRequest(
            f"keep must be {KEEP_MIN_S} to {KEEP_S:.0f} seconds, or None for good, not {keep!r}"
        )
    return keep_s


@dataclass(frozen=True, slots=True)
class Unkept:
    """An answer that is given once, and why it is not kept."""

    why: str


def ended(begun: Mark, answer: object) -> Mark:
    """Return the mark of a run that has ended well. Its `answer` is as a repeated call gets it."""
    if isinstance(answer, Unkept):
        return replace(begun, state="done", lacks=answer.why)
    done = replace(begun, state="done", answer=answer)
    try:
        text = done.text
    except TypeError as error:
        return replace(begun, state="done", lacks=f"it is no JSON: {error}")
    if len(text) > ANSWER_MAX_BYTES:
        return replace(begun, state="done", lacks=f"it has {len(text)} bytes")
    return replace(done, answer=json.loads(text).get("answer"))


def answer_of(marker: bytes, done: Mark) -> Any:
    """Return the stored answer. AnswerNotKept: there is none."""
    if done.lacks:
        name, key = (each.decode(errors="replace") for each in names_of(marker))
        raise AnswerNotKept(
            f"the call of {name!r} with the key {key!r} was done before, and nothing was done now. "
            f"Its answer was not kept: {done.lacks}"
        )
    return done.answer


def settled(unfinished: Mark, answer: object) -> Mark:
    """Return the record of a run that an operator completes. TypeError: the answer is no JSON."""
    done = replace(unfinished, state="done", error="", answer=answer)
    is_complete = answer is not None and json.loads(done.text)["answer"] == answer
    return replace(done, answer_type=type(answer).__name__) if is_complete else done


class JsonResults:
    """Stores the results of a function as JSON, and returns that form to every caller."""

    def record(self, begun: Mark, result: Any) -> tuple[Mark, Any]:
        """Return the record of a completed run, and what its caller gets."""
        done = ended(begun, result)
        return done, result if done.lacks else done.answer

    def replay(self, marker: bytes, done: Mark) -> Any:
        """Return what a repeated call gets. AnswerNotKept: the record has no answer."""
        return answer_of(marker, done)


@dataclass(frozen=True, slots=True)
class Plan:
    """One call that is to run once."""

    name: str
    key: str
    request: str
    """A hash of what is asked for."""
    harmless: tuple[type[BaseException], ...] = ()
    """Errors that mean that nothing was done."""
    repeat: bool = False
    wait: float | None = None
    keep: float | None = None
    fingerprint: str = ""
    """See `Digests`."""
    arguments: str = ""
    """See `Digests`."""
    results: JsonResults = field(default_factory=JsonResults)
    final_fingerprint: Callable[[], str] = str
    """Called when the function has ended; see `Mark.final_fingerprint`."""


class Running(Fencing, Protocol):
    """The run that a function is part of."""

    marker: bytes

    def write(self, *changes: Operation) -> None:
        """Commit changes together with the end of the run."""


running: ContextVar[Running | None] = ContextVar("kvraft_run", default=None)


def text_of(what: str, given: object) -> str:
    """Return a part of a key as text. Refused: what many calls would share, or none repeats."""
    plain = plain_bytes(given)
    found = str(given) if plain is None else plain.decode(errors="surrogateescape")
    if given is None or not found:
        raise InvalidRequest(f"{what} is {given!r}: all such calls would count as one")
    is_shown = " at 0x" in found or found.startswith("<")  # functions, objects, requests
    if plain is None and (is_shown or isinstance(given, dict | set | frozenset)):
        kind = type(given).__name__
        raise InvalidRequest(f"{what} is a {kind}, which has no text of its own: give its ID")
    return found
