"""Declares the constant facts of each command in one place: at the command's class.

    @declare(55, since=6, right=Right.OPERATE, audited=True)
    class RaiseRevision:
        revision: int

        LAYOUT = fields(revision=INT64)

The codec, the authorization and the audit log derive their tables from `DECLARATIONS`. Rules that
read a command's content or the state stay in their own layers.
"""

from collections.abc import Callable
from dataclasses import field
from enum import Enum, auto
from typing import Any, NamedTuple, dataclass_transform, get_args

from kvraft.core.format.layouts import Form, Reader, layout, value

Layout = Callable[[Any], Form[Any]]
"""Returns the codec of a class. It is a function because a class does not exist within its body."""


class Right(Enum):
    """What a command's caller needs while access control is on."""

    ANY_USER = auto()
    """A valid credential."""
    PER_REQUEST = auto()
    """Rights to the keys, locks, leases or sessions that the command names: see `authorization`."""
    OPERATE = auto()
    ADMIN = auto()
    NODE_ONLY = auto()
    """No user may send the command. Nodes propose it without a caller."""


class Declaration(NamedTuple):
    """The constant facts of one type of command or transaction operation."""

    number: int
    """The type byte in the log. A released number is never used for another type."""
    since: int
    """The first cluster version that has the command. An older node cannot apply it."""
    right: Right
    audited: bool
    """Whether the node that submits the command for a client records it in the audit log.

    The log omits the end of a caller's own lease or lock. The handlers that change the members
    record the request instead of its `Configure` command.
    """
    form: Form[Any]


DECLARATIONS: dict[type, Declaration] = {}
"""The declaration of each class. The table is complete once `commands` has been imported."""


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def declare[T](
    number: int, *, since: int, right: Right, audited: bool
) -> Callable[[type[T]], type[T]]:
    """Make a class a `value`, and declare it as a command that is encoded by its `LAYOUT`.

    `right` and `audited` have no defaults, so that a new command cannot omit either decision.
    """

    def register(cls: type[T]) -> type[T]:
        kind = value(cls)
        form = kind.LAYOUT(kind)  # type: ignore[attr-defined]  # every command has one
        DECLARATIONS[kind] = Declaration(number, since, right, audited, form)
        return kind

    return register


def fields(options: str = "", /, **forms: Form[Any]) -> Layout:
    """Return a `LAYOUT` that encodes the fields in the given order: see `layouts.layout`."""
    return lambda kind: layout(kind, options, **forms)


def custom(encode: Callable[[Any], bytes], read: Callable[[Reader], Any]) -> Layout:
    """Return a `LAYOUT` with a hand-written encoder and decoder."""
    return lambda kind: Form(encode, read, kind)


def forms_by_number(union: object) -> dict[int, Form[Any]]:
    """Return the codecs of a union of declared classes, by type byte."""
    return {DECLARATIONS[kind].number: DECLARATIONS[kind].form for kind in get_args(union)}
