"""`kvraft invariant set|list|remove`."""

from typing import Any

import click

from kvraft.cli.ui.arguments import (
    bytes_of,
    fences_in,
    fences_option,
    idempotency_key_option,
    note_of_all_keys,
    one_key_argument,
    one_target,
    prefix_of,
    prefix_option,
)
from kvraft.cli.ui.options import INT64_MAX, Commands, Settings
from kvraft.cli.ui.output import bytes_json, print_done, print_json, print_removed, print_table
from kvraft.formats.printable import printable
from kvraft_client._results.cluster import Invariant

INT64_MIN = -INT64_MAX - 1

app = Commands(
    name="invariant", help="Manage invariants: rules for values that the store enforces."
)


@app.client_command("set", "kvraft invariant set --prefix stock/ --min 0")
@one_key_argument
@prefix_option
@click.option(
    "--min",
    "minimum",
    type=click.IntRange(min=INT64_MIN, max=INT64_MAX),
    metavar="N",
    help="Lowest allowed integer value.",
)
@click.option(
    "--max",
    "maximum",
    type=click.IntRange(min=INT64_MIN, max=INT64_MAX),
    metavar="N",
    help="Highest allowed integer value.",
)
@click.option(
    "--immutable", is_flag=True, help="Forbid changing or deleting a key once it is written."
)
@fences_option
@idempotency_key_option
def set_invariant(
    settings: Settings,
    key: str | None,
    *,
    prefix: str | None,
    minimum: int | None,
    maximum: int | None,
    immutable: bool,
    fence: tuple[str, ...],
    idempotency_key: str | None,
) -> None:
    """Set a rule that all later writes to a key or a prefix must satisfy.

    The rule replaces any earlier invariant of that key or prefix. Existing values are not checked.
    """
    one_target(key, prefix)
    key, prefix = _named(key, prefix)
    if minimum is None and maximum is None and not immutable:
        raise click.BadParameter("give --min, --max or --immutable")
    with settings.client() as kv:
        kv.set_invariant(
            key,
            prefix=prefix,
            minimum=minimum,
            maximum=maximum,
            immutable=immutable,
            fence=fences_in(fence),
            idempotency_key=idempotency_key,
        )
    print_done(settings, "invariant set", {"done": "set"})
    note_of_all_keys(prefix)


@app.client_command("remove", "kvraft invariant remove --prefix stock/")
@one_key_argument
@prefix_option
@fences_option
@idempotency_key_option
def remove_invariant(
    settings: Settings,
    key: str | None,
    *,
    prefix: str | None,
    fence: tuple[str, ...],
    idempotency_key: str | None,
) -> None:
    """Remove the invariant of a key or a prefix. Succeeds even if there is none."""
    one_target(key, prefix)
    with settings.client() as kv:
        known = {(each.key, each.is_prefix) for each in kv.invariants()}
        if _identified(key, prefix) not in known:
            key, prefix = _named(key, prefix)
        kv.remove_invariant(
            key, prefix=prefix, fence=fences_in(fence), idempotency_key=idempotency_key
        )
    name, is_prefix = _identified(key, prefix)
    what = f"invariant of {_shown(name, is_prefix=is_prefix)}"
    print_removed(settings, what, existed=(name, is_prefix) in known)


@app.client_command("list", "kvraft invariant list -o json")
def list_invariants(settings: Settings) -> None:
    """List all invariants; `-o json` prints {"invariants": [...]}."""
    with settings.client() as kv:
        found = kv.invariants()
    if settings.as_json:
        print_json({"invariants": [invariant_json(each) for each in found]})
    else:
        rows = (
            (
                _shown(each.key, is_prefix=each.is_prefix),
                each.minimum,
                each.maximum,
                each.immutable or None,
            )
            for each in found
        )
        print_table(("of", "min", "max", "immutable"), rows)


def invariant_json(invariant: Invariant) -> dict[str, Any]:
    return {
        **bytes_json("prefix" if invariant.is_prefix else "key", invariant.key),
        "min": invariant.minimum,
        "max": invariant.maximum,
        "immutable": invariant.immutable,
    }


def _named(key: str | None, prefix: str | None) -> tuple[str | None, str | None]:
    """Treat a key that ends in `*` as a prefix, matching the output of `invariant list`."""
    if key is not None and key.endswith("*"):
        return None, prefix_of(key)
    return key, None if prefix is None else prefix_of(prefix)


def _identified(key: str | None, prefix: str | None) -> tuple[bytes, bool]:
    return bytes_of(prefix or "" if key is None else key), key is None


def _shown(name: bytes, *, is_prefix: bool) -> str:
    return printable(name) + ("*" if is_prefix else "")
