"""One view shows the state through entries, large deletes and snapshot installs."""

import ast
import weakref

import pytest

from kvraft.core.format.commands import Entry, Put
from kvraft.core.format.etcd_commands import EtcdDelete
from tests.harness.paths import ROOT
from tests.support.core.states import apply, encoding, full, loaded, upgraded

QUERIES = {
    "keys": {"count", "entry", "names", "page_rows", "size_bytes"},
    "leases": {
        *("count_due", "first_expiry_ms", "granted_count"),
        *("is_implicit", "owner_of", "smallest_ttl_ms"),
    },
    "locks": {
        *("describe", "holds", "items", "of_owner", "page", "wait_chain"),
        *("describe_turns", "has_turn", "turn_count", "turn_keys"),
    },
    "history": {"compacted_revision", "floor", "lacked_space_for", "oldest_ms", "oldest_unix_ms"},
    **{table: {"rows"} for table in ("guards", "invariants", "quotas")},
    "sessions": set(),
}
"""The members of the view's tables that change nothing, and that the server may therefore use."""


@pytest.mark.tier("slow")
def test_the_server_only_reads_the_tables_of_the_view():
    used = set()
    for package in ("api", "frontends", "node", "replica"):
        for file in (ROOT / "kvraft" / package).rglob("*.py"):
            text = file.read_text()
            if any(f"store.{table}." in text for table in QUERIES):
                used |= {
                    (it.value.attr, it.attr, type(it.ctx))
                    for it in ast.walk(ast.parse(text))
                    if isinstance(it, ast.Attribute)
                    and isinstance(it.value, ast.Attribute)
                    and it.value.attr in QUERIES
                    and ast.unparse(it.value.value).endswith("store")
                }

    assert used == {(table, name, ast.Load) for table in QUERIES for name in QUERIES[table]}


def test_readers_see_the_state_before_a_large_delete_until_its_last_step():
    machine = upgraded(touched_entries=2)
    apply(machine, *(Put(b"k%d" % number, b"") for number in range(9)))
    store = machine.store
    index, revision = store.index, store.revision
    commands = (Put(b"before", b""), EtcdDelete(b"k", b"l"), Put(b"after", b""))

    def seen():
        return store.index, store.revision, len(store.keys.names(b"", 99))

    applied, steps = machine.apply(index + 1, Entry(None, commands))

    assert {seen(), *(seen() for _ in steps)} == {(index, revision + 1, 10)}
    assert seen() == (index + 1, revision + 3, 2)
    assert applied.revisions == [revision + 1, revision + 2, revision + 3]


def test_a_view_follows_an_installed_state_and_lets_go_of_the_old_one():
    old, new = upgraded(), loaded(encoding(full()))
    store, value = old.store, set()  # unlike bytes, a set can be referenced weakly
    store.keys.put(b"old", (value, 1, 1, 1, 0))
    old_value = weakref.ref(value)

    new.publish_to(store)
    del old, value
    apply(new, Put(b"new", b"1"))

    assert store.keys.names(b"", 9) == [b"a", b"b", b"c", b"new"]
    assert old_value() is None
