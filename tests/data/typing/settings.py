"""Settings and imports as a user writes them, checked by mypy in strict mode; never run."""

from typing import assert_type

from kvraft_client import LockError  # type: ignore[attr-defined]  # noqa: F401
from kvraft_client.recipes import Stack  # type: ignore[attr-defined]  # noqa: F401
from kvraft_client.settings import Settings
from kvraft_client.testing import FakeStore  # type: ignore[attr-defined]  # noqa: F401


def getters(settings: Settings) -> None:
    assert_type(settings.get("a"), str | None)
    assert_type(settings.get("a", "b"), str)
    assert_type(settings.get(name="a", default="b"), str)
    assert_type(settings.get_bool("a"), bool)
    assert_type(settings.get_bool("a", False), bool)
    assert_type(settings.get_int("a", None), int | None)
    assert_type(settings.get_float("a", 0.5), float)


def mistake(settings: Settings) -> bool:
    return settings.get("a", False)  # type: ignore[return-value]
