"""The client's public objects show only public names, and each of these is documented."""

import dataclasses
import inspect
import pydoc
import re
from contextlib import suppress
from enum import Enum
from typing import get_type_hints
from unittest.mock import create_autospec

import pytest

import kvraft_chaos.testing
import kvraft_client
from kvraft_client import (
    access,
    actions,
    apscheduler,
    celery,
    conditions,
    idempotency,
    operations,
    recipes,
    settings,
    shared,
    testing,
)
from kvraft_client._async import leases as async_leases
from kvraft_client._sync import leases
from kvraft_client.idempotency import asgi, wsgi
from kvraft_client.recipes import toolkit
from tests.harness.paths import ROOT

MODULES = [
    kvraft_client,
    access,
    actions,
    conditions,
    operations,
    kvraft_chaos.testing,
    testing,
    recipes,
    toolkit,
    idempotency,
    asgi,
    wsgi,
    settings,
    shared,
    apscheduler,
    celery,
]
"""The public names of a module are its `__all__`, or else the names that it defines."""

UNEXPORTED = [leases.Leases, async_leases.Leases]
"""Classes that users reach only through an attribute or a return value."""

FACTORY_MADE = {
    "AccessControl",
    "Announcement",
    "Call",
    "Election",
    "Fault",
    "Lease",
    "Leases",
    "Lock",
    "Once",
    "Place",
    "Scheduler",
    "Race",
    "Transaction",
    "Watch",
}
"""Classes whose constructor is not public, without the prefix `Async`."""


def public_objects(module):
    if hasattr(module, "__all__"):
        found = [getattr(module, name) for name in module.__all__]
    else:
        found = [
            each
            for name, each in vars(module).items()
            if not name.startswith("_") and getattr(each, "__module__", None) == module.__name__
        ]
    return [each for each in found if inspect.isclass(each) or inspect.isfunction(each)]


def documented(docstring, section):
    """Return the names that have a description in a section of a Google-style docstring."""
    body = re.search(rf"^{section}:\n((?:    .*\n?)+)", inspect.cleandoc(docstring), re.MULTILINE)
    return set(re.findall(r"^    \**(\w+): \S", body[1], re.MULTILINE)) if body else set()


def parameter_problems(name, function, docstring):
    if not docstring:
        return [f"{name} has no docstring"]
    names = inspect.signature(function).parameters
    parameters = {each for each in names if not each.startswith("_")} - {"self", "cls"}
    described = documented(docstring, "Args")
    return [
        *(f"{name} does not document {each}" for each in sorted(parameters - described)),
        *(f"{name} has no parameter {each}" for each in sorted(described - parameters)),
    ]


def field_problems(cls):
    described = documented(cls.__doc__, "Attributes") | documented(cls.__doc__, "Args")
    with suppress(OSError, TypeError):  # a class that sets `__module__` must use its docstring
        described |= set(re.findall(r'(?m)^    (\w+): .*\n    """', inspect.getsource(cls)))
    return [
        f"{cls.__name__} does not document {field.name}"
        for field in dataclasses.fields(cls)
        if field.name not in described and not field.name.startswith("_")
    ]


def member_problems(cls):
    problems = []
    for name in dir(cls):
        if name.startswith("_"):
            continue
        member = inspect.getattr_static(cls, name)
        member = getattr(member, "__func__", member)
        label = f"{cls.__name__}.{name}"
        if isinstance(member, property) and member.fget.__module__.startswith("kvraft"):
            problems += [] if member.__doc__ else [f"{label} has no docstring"]
        elif inspect.isfunction(member) and member.__module__.startswith("kvraft"):
            problems += parameter_problems(label, member, member.__doc__)
    return problems


def problems_of(public):
    name, docstring = public.__name__, public.__doc__
    if inspect.isfunction(public):
        return parameter_problems(name, public, docstring)
    if not docstring or docstring.startswith(f"{name}("):  # `dataclass` generates the latter
        return [f"{name} has no docstring"]
    problems = member_problems(public)
    if dataclasses.is_dataclass(public):
        problems += field_problems(public)
    elif "__init__" in vars(public) and name.removeprefix("Async") not in FACTORY_MADE:
        own = public.__init__.__doc__ or ""
        problems += parameter_problems(name, public.__init__, own if "Args:" in own else docstring)
    return problems


@pytest.mark.parametrize("module", MODULES, ids=lambda module: module.__name__)
def test_a_public_module_is_documented(module):
    found = public_objects(module)
    assert module.__doc__
    assert found
    assert [problem for each in found for problem in problems_of(each)] == []


@pytest.mark.parametrize("cls", UNEXPORTED, ids=lambda cls: cls.__module__)
def test_an_unexported_class_is_documented(cls):
    assert problems_of(cls) == []


@pytest.fixture(scope="module")
def names_in_reference():
    """The methods, attributes and fields that the Python reference lists."""
    text = "".join(it.read_text("utf-8") for it in ROOT.glob("docs/reference/python*.md"))
    return set(re.findall(r"^(?:#+ \w+\.|\| `)(\w+)", text, re.MULTILINE))


@pytest.mark.parametrize("module", MODULES, ids=lambda module: module.__name__)
def test_public_classes_show_only_the_names_of_the_reference(module, names_in_reference):
    shown = {
        (cls.__name__, name)
        for cls in filter(inspect.isclass, public_objects(module))
        for base in cls.__mro__
        if base.__module__.startswith("kvraft") and not issubclass(base, Enum)
        for name in (*vars(base), *base.__static_attributes__)
        if not name.startswith("_") and not hasattr(Exception, name)
    }

    assert sorted(each for each in shown if each[1] not in names_in_reference) == []


@pytest.mark.tier("slow")
@pytest.mark.parametrize("module", MODULES, ids=lambda module: module.__name__)
def test_tools_can_evaluate_the_annotations_of_public_objects(module):
    for public in public_objects(module):
        assert public.__name__ in pydoc.render_doc(public)
        create_autospec(public)
        get_type_hints(public)
        for each in filter(
            inspect.isfunction, [public, *dict(inspect.getmembers(public)).values()]
        ):
            inspect.signature(each)
