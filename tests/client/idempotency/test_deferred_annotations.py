"""Functions whose annotations name what is defined later, or only for type checkers."""

from dataclasses import dataclass
from typing import TYPE_CHECKING
lazy from fractions import Fraction

import pytest

from kvraft_client.idempotency import idempotent
from kvraft_client.testing import find_races

pytestmark = pytest.mark.tier("slow")

if TYPE_CHECKING:
    from sqlite3 import Connection

    from kvraft_client.testing import Race


@idempotent("later", key="key", ignore=["db"])
def defined_later(key: str, db: Connection | None = None) -> list[Receipt]:
    return [Receipt(1, Receipt(2))]


@dataclass
class Receipt:
    number: int
    replaces: Receipt | None = None


def test_a_result_is_rebuilt_as_a_class_that_is_defined_after_the_function(kv):
    assert defined_later("a") == defined_later("a") == [Receipt(1, Receipt(2))]


def test_a_result_is_rebuilt_as_a_local_class_and_as_a_frozendict(kv):
    @idempotent("local", key="key", typed=True)
    def local(key: Fraction, db: Connection | None = None) -> frozendict[str, Local]:
        return frozendict(a=Local(1))

    @dataclass
    class Local:
        number: int

    results = local("a"), local("a")

    assert [(type(it), it) for it in results] == [(frozendict, {"a": Local(1)})] * 2


def test_a_return_type_that_only_type_checkers_know_counts_as_none(kv):
    def unknown(key: str) -> list[Connection]:
        return [1]

    assert [idempotent("f", key="key")(unknown)("a") for _ in range(2)] == [[1], [1]]
    with pytest.raises(TypeError, match=r"resolves at run time.*Connection"):
        idempotent("f", key="key", typed=True)(unknown)("b")


def test_the_race_finder_accepts_such_annotations():
    def scenario(race: Race) -> None:
        def write(db: Connection | None = None) -> None:
            race.kv.put("key", "value")

        race.run(first=write, second=write)

    assert find_races(scenario).runs > 1
