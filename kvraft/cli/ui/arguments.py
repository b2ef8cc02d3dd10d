"""Arguments and options that several commands share, and their parsers."""

import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import product
from pathlib import Path
from shlex import quote
from typing import Any
lazy from decimal import Decimal

import click

from kvraft.cli.ui.durations import TIME, period_s
from kvraft.cli.ui.exit_status import note
from kvraft.cli.ui.options import INT64_MAX
from kvraft.platforms import END_OF_INPUT
from kvraft_client._text.named_values import NamedValues, refuse_placeholders
from kvraft_client.errors import InvalidRequest
lazy from kvraft_client._config.connection import MESSAGE_MAX_BYTES
lazy from kvraft_client._operands.json_numbers import decimal_of
lazy from kvraft_client._wire.fences import Fence, fence_of
lazy from kvraft_client._wire.requests import NOT_GIVEN, NotGiven


def _noted(_context: click.Context, _argument: click.Parameter, key: str | None) -> str | None:
    """Warn about invisible characters around a key, such as a Windows line ending."""
    if key and key != key.strip().strip("\ufeff"):
        note(f"the key is surrounded by whitespace or a byte-order mark: {key!a}")
    return key


key_argument = click.argument("key", metavar="KEY", callback=_noted, help="The key.")
value_argument = click.argument("value", metavar="VALUE", help="The value; - reads it from stdin.")
one_key_argument = click.argument(
    "key",
    required=False,
    metavar="KEY",
    callback=_noted,
    help="A single key. Use the options to select several.",
)
prefix_option = click.option(
    "--prefix", metavar="P", help='Select all keys with this prefix; "" selects all keys.'
)
prefix_first_argument = click.argument(
    "first", required=False, metavar="PREFIX", help="The same as --prefix P."
)
start_option = click.option(
    "--start", metavar="K", help="First key of the range (inclusive, in byte order)."
)
end_option = click.option("--end", metavar="K", help="End of the range (exclusive).")
limit_option = click.option(
    "--limit",
    type=click.IntRange(min=1, max=INT64_MAX),
    metavar="N",
    help="Maximum number of results.",
)
ttl_option = click.option(
    "--ttl", type=period_s, metavar=TIME, help="Delete the key automatically after this time."
)
lease_option = click.option(
    "--lease",
    type=click.IntRange(min=1, max=INT64_MAX),
    metavar="ID",
    help="Attach the key to this lease, so that the key expires with the lease.",
)
keep_lease_option = click.option("--keep-lease", is_flag=True, help="Keep the key's current lease.")
if_option = click.option(
    "--if",
    "condition",
    multiple=True,
    metavar="CONDITION",
    help="Apply only if this condition is true, such as 'value > 500'; otherwise exit with "
    "status 2. If repeated, all conditions must be true.",
)
idempotency_key_option = click.option(
    "--idempotency-key",
    metavar="K",
    help="Make retries safe: within ten minutes, commands with this key are applied only once.",
)
at_revision_option = click.option(
    "--revision", type=click.IntRange(min=1), metavar="N", help="Read the state at this revision."
)
serializable_option = click.option(
    "--serializable",
    is_flag=True,
    help="Read one node's local state, which needs no quorum but may be stale.",
)
min_revision_option = click.option(
    "--min-revision",
    type=click.IntRange(min=1),
    metavar="N",
    help="Require a state at least as new as this revision.",
)
max_age_option = click.option(
    "--max-age",
    type=period_s,
    metavar=TIME,
    help="With --serializable: maximum age of the node's state.",
)
texts_option = click.option(
    "--text",
    multiple=True,
    metavar="NAME=VALUE",
    help="Bind :NAME in conditions, actions and operations to a string. The value is never "
    "parsed, so it may be untrusted input. May be repeated.",
)
numbers_option = click.option(
    "--number", multiple=True, metavar="NAME=N", help="Like --text, for a number."
)
fences_option = click.option(
    "--fence",
    multiple=True,
    metavar="NAME=TOKEN",
    help="Apply only while lock NAME is held with this fencing token. May be repeated.",
)


def path_of(name: str) -> Path:
    """Return a path with `~` expanded, because shells do not expand it in `--dir=~/kv`.

    An empty path is rejected, because it usually comes from an unset shell variable.
    """
    if not name:
        raise click.BadParameter("expected a path, got an empty value")
    path = Path(name)
    try:
        return path if path.exists() else path.expanduser()
    except RuntimeError as error:  # `~` names an unknown user, or a user without a home directory
        raise click.BadParameter(f"{name}: {error}") from error


def names_in(texts: Iterable[str]) -> list[str]:
    """Return the node names in a repeated or comma-separated option."""
    names = [name.strip() for text in texts for name in text.split(",")]
    if "" in names:
        raise click.BadParameter("expected a node name, got an empty value")
    return names


def bytes_of(text: str) -> bytes:
    """Return an argument's bytes as the client sends them, even if they are not UTF-8."""
    return text.encode(errors="surrogateescape")


def prefix_of(shown: str) -> str:
    """Strip the `*` that listings print after a prefix, as in `report/*`."""
    return shown.removesuffix("*")


def note_of_one_key(key: str, command: str) -> None:
    """Suggest `--prefix` if a key looks like a prefix or a pattern."""
    prefix = prefix_of(key)
    if prefix != key or key.endswith("/"):
        note(
            f"the argument is treated as a single key; to select all keys with that prefix, run "
            f"kvraft {command} --prefix {quote(prefix)}"
        )


def note_of_all_keys(prefix: str | None) -> None:
    """Warn that an empty prefix selects all keys, because it may come from an unset variable."""
    if prefix == "":
        note("the prefix is empty, so the rule applies to all keys")


def one_prefix(first: str | None, option: str | None) -> str | None:
    if first is not None and option is not None:
        raise click.BadParameter("give only one prefix: --prefix P")
    return option if first is None else first


def one_target(
    key: str | None,
    prefix: str | None,
    bounds: tuple[str | None, str | None] = (None, None),
    ways: str = "KEY or --prefix P",
) -> None:
    """Raise a usage error unless exactly one of a key, a prefix or a range was given."""
    if (key is not None) + (prefix is not None) + (bounds != (None, None)) != 1:
        raise click.BadParameter(f"give {ways}")
    if key == "":
        raise click.BadParameter("the key is empty")


# -- Named values: `:NAME` in conditions and actions


@contextmanager
def named_values(
    texts: Sequence[str], numbers: Sequence[str], *keys: str | None
) -> Iterator[NamedValues]:
    """Yield the values given by `--text` and `--number`.

    Fail if the command never uses one, or if one's `:name` is inside the arguments `keys`.
    """
    found: dict[str, str | int | Decimal] = {}
    for option, given in (*product(["--text"], texts), *product(["--number"], numbers)):
        name, sign, value = given.partition("=")
        if not (sign and name.isidentifier()):
            raise click.BadParameter(f"{option}: {given!r} is not NAME=VALUE, such as who=alice")
        if name in found:
            raise click.BadParameter(f"{option}: {name} is given twice")
        found[name] = value if option == "--text" else _number(value)
    named = NamedValues(found)
    refuse_placeholders((bytes_of(key) for key in keys if key), named)
    yield named
    named.check_used()


def _number(text: str) -> int | Decimal:
    with suppress(ValueError):
        return int(text)
    if (number := decimal_of(text)).is_finite():
        return number
    raise click.BadParameter(f"--number: {text!r} is not a number")


# -- Fences: make a change only while a lock is held with this token


_UNSET = (
    "; KVRAFT_LOCK and KVRAFT_FENCE are set only inside the command that `kvraft lock` runs, so "
    "expand them there: sh -c '...'"
)
"""Hint shown if `--fence "$KVRAFT_LOCK=$KVRAFT_FENCE"` was expanded with both variables unset."""


def fences_in(texts: Sequence[str]) -> list[Fence] | NotGiven:
    """Parse `--fence` values as a call's `fence=` argument."""
    return [fence_in(text) for text in texts] or NOT_GIVEN


def fence_in(text: str) -> Fence:
    """Parse one value. A lock name may contain `=`, so the token follows the last `=`."""
    name, sign, token = text.rpartition("=")
    if not (sign and name and token.isascii() and token.isdecimal()):
        hint = _UNSET if text == "=" else ""
        raise click.BadParameter(f"--fence: {text!r} is not NAME=TOKEN{hint}")
    try:
        return fence_of(name, int(token))
    except InvalidRequest as error:
        raise click.BadParameter(f"--fence: {error}") from error


# -- `-` instead of a value


class _Read:
    """Remembers that stdin has been consumed, so that a second `-` is rejected."""

    stream: Any = None


def value_of(given: str) -> str | bytes:
    """Return the value, or the content of standard input for `-`."""
    if given != "-":
        return given

    if sys.stdin is None:
        raise click.BadParameter("'-' reads the value from standard input, which is closed")
    if _Read.stream is sys.stdin:
        raise click.BadParameter("only one value can be read from standard input (-)")
    _Read.stream = sys.stdin
    if sys.stdin.isatty():
        note(f"type the value, then press {END_OF_INPUT}")
    value = sys.stdin.buffer.read(MESSAGE_MAX_BYTES + 1)
    if len(value) > MESSAGE_MAX_BYTES:
        raise click.BadParameter(
            f"standard input exceeds the request size limit of {MESSAGE_MAX_BYTES} bytes"
        )
    if not value:
        note("the value is empty, because standard input was empty: check the preceding command")
    return value
