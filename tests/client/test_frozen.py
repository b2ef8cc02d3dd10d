"""A subclass of `Frozen` behaves like a frozen dataclass, and compiles nothing until it is used."""

import copy
import inspect
import pickle
from dataclasses import FrozenInstanceError, asdict, dataclass, field, replace

import pytest

from kvraft_client._frozen import Frozen
from tests.harness.commands import run_python

pytestmark = pytest.mark.tier("slow")


class Deferred(Frozen):
    name: str
    tags: list = field(default_factory=list, hash=False)
    secret: str = field(default="", repr=False)
    age: int = field(default=0, compare=False)

    def __post_init__(self):
        object.__setattr__(self, "name", self.name.lower())


@dataclass(frozen=True, slots=True)
class Ordinary:
    name: str
    tags: list = field(default_factory=list, hash=False)
    secret: str = field(default="", repr=False)
    age: int = field(default=0, compare=False)

    def __post_init__(self):
        object.__setattr__(self, "name", self.name.lower())


def outcome(use, kind):
    try:
        return repr(use(kind)).replace(kind.__name__, "KIND")
    except (TypeError, FrozenInstanceError) as error:
        return type(error), str(error).replace(kind.__name__, "KIND")


def subclass_with_attributes(kind):
    class Derived(kind):
        label: str = "not a field"

        def __init__(self, name):
            super().__init__(name)
            self.own = name * 2

        def __repr__(self):
            return self.own

    class Inheriting(Derived):
        pass

    return asdict(Inheriting("a")), Inheriting("a")


USES = {
    "repr": lambda kind: kind("A", secret="hidden"),
    "missing argument": lambda kind: kind(),
    "unknown argument": lambda kind: kind("a", colour="red"),
    "own default": lambda kind: kind("a").tags is kind("a").tags,
    "equality": lambda kind: [kind("a") == it for it in (kind("A", age=1), kind("b"), ("a", []))],
    "hash": lambda kind: hash(kind("a", ["x"], "s", 1)),
    "assignment": lambda kind: setattr(kind("a"), "name", "b"),
    "deletion": lambda kind: delattr(kind("a"), "name"),
    "replace": lambda kind: (replace(kind("a"), age=3), copy.replace(kind("a"), name="B")),
    "asdict": lambda kind: asdict(kind("a", ["x"])),
    "match": lambda kind: kind.__match_args__,
    "signature": inspect.signature,
    "pickled state": lambda kind: kind("a", ["x"], "s", 1).__reduce_ex__(5)[2],
    "pickle": lambda kind: asdict(pickle.loads(pickle.dumps(kind("a", ["x"], "s", 1)))),
    "assignment in a subclass": lambda kind: setattr(type("Mine", (kind,), {})("a"), "age", 1),
    "subclass with attributes": subclass_with_attributes,
}


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_a_frozen_class_behaves_like_a_frozen_dataclass(use):
    assert outcome(use, Deferred) == outcome(use, Ordinary)


def test_classes_with_the_same_fields_are_unequal():
    class Derived(Deferred):
        pass

    assert Derived("a") != Deferred("a") != Ordinary("a")


@pytest.mark.parametrize("kind", ["Client", "AsyncClient"])
def test_a_new_client_compiles_the_methods_of_few_classes(kind):
    """Each frozen dataclass adds almost a millisecond to the start of a program."""
    program = f"""
import sys
def count(event, arguments):
    if event == "compile" and arguments[1] == "<string>" and b"def __hash__" in arguments[0]:
        print("class")
sys.addaudithook(count)
from kvraft_client import {kind}
{kind}("127.0.0.1:1")
"""
    compiled = run_python("-c", program, timeout=60, check=True).stdout.split()

    assert 0 < len(compiled) <= 20
