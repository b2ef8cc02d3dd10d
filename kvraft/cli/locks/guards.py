"""`kvraft guard set|list|remove`."""

from typing import Any

import click

from kvraft.cli.ui.arguments import (
    bytes_of,
    fences_in,
    fences_option,
    idempotency_key_option,
    note_of_all_keys,
    one_prefix,
    prefix_first_argument,
    prefix_of,
    prefix_option,
)
from kvraft.cli.ui.options import Commands, Settings
from kvraft.cli.ui.output import bytes_json, print_done, print_json, print_removed, print_table
from kvraft.formats.printable import printable
from kvraft_client._results.locks import Guard

app = Commands(name="guard", help="Manage guards: prefixes that only a lock's holder may write.")


@app.client_command("set", "kvraft guard set --prefix billing/ --lock billing")
@prefix_first_argument
@prefix_option
@click.option("--lock", metavar="L", help="The lock that guards the prefix.")
@click.option("--per-key", is_flag=True, help="Guard each key with the lock of the same name.")
@fences_option
@idempotency_key_option
def set_guard(
    settings: Settings,
    first: str | None,
    *,
    prefix: str | None,
    lock: str | None,
    per_key: bool,
    fence: tuple[str, ...],
    idempotency_key: str | None,
) -> None:
    """Reject writes under a prefix unless they carry the fencing token of a lock's holder.

    The lock must be held exclusively. Writers pass the token with --fence.
    """
    guarded = _guarded(first, prefix)
    if (lock is None) != per_key:
        raise click.BadParameter("give --lock L or --per-key, but not both")
    with settings.client() as kv:
        kv.guard(
            prefix_of(guarded),
            lock=lock,
            per_key=per_key,
            fence=fences_in(fence),
            idempotency_key=idempotency_key,
        )
    print_done(settings, "guard set", {"done": "set"})
    note_of_all_keys(prefix_of(guarded))


@app.client_command("remove", "kvraft guard remove --prefix billing/")
@prefix_first_argument
@prefix_option
@fences_option
@idempotency_key_option
def remove_guard(
    settings: Settings,
    first: str | None,
    *,
    prefix: str | None,
    fence: tuple[str, ...],
    idempotency_key: str | None,
) -> None:
    """Stop requiring a lock for writes under a prefix. Succeeds even if none was required."""
    guarded = _guarded(first, prefix)
    with settings.client() as kv:
        known = {guard.prefix for guard in kv.guards()}
        wanted = bytes_of(guarded)
        if wanted not in known:
            wanted = bytes_of(prefix_of(guarded))
        kv.unguard(wanted, fence=fences_in(fence), idempotency_key=idempotency_key)
    print_removed(settings, f"guard of {printable(wanted)}*", existed=wanted in known)


@app.client_command("list", "kvraft guard list -o json")
def list_guards(settings: Settings) -> None:
    """List the prefixes that only a lock's holder may write.

    `-o json` prints {"guards": [...]}. `lock` is null for a guard that was set with --per-key.
    """
    with settings.client() as kv:
        found = kv.guards()
    if settings.as_json:
        print_json({"guards": [guard_json(each) for each in found]})
    else:
        rows = ((printable(each.prefix) + "*", _lock_of(each)) for each in found)
        print_table(("keys", "lock"), rows)


def _guarded(first: str | None, option: str | None) -> str:
    found = one_prefix(first, option)
    if found is None:
        raise click.BadParameter("give --prefix P")
    return found


def guard_json(guard: Guard) -> dict[str, Any]:
    lock = {"lock": None} if guard.lock is None else bytes_json("lock", guard.lock)
    return {**bytes_json("prefix", guard.prefix), **lock, "per_key": guard.per_key}


def _lock_of(guard: Guard) -> str:
    return "(named like the key)" if guard.lock is None else printable(guard.lock)
