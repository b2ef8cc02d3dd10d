"""The examples of docs/frameworks.md, run as they stand."""

import asyncio
import re

import pytest

from kvraft_client import shared
from kvraft_client.settings import Settings
from tests.harness.paths import ROOT
from tests.support.client.thread_starts import locked_thread_starts
from tests.support.nodes.shared_node import kv, node, nodes

__all__ = ["kv", "locked_thread_starts", "node", "nodes"]  # fixtures
pytestmark = pytest.mark.tier("slow")

PAGE = (ROOT / "docs/frameworks.md").read_text()


def example(heading, number=0):
    """Return an example below a heading."""
    section = PAGE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"^```\w+\n(.*?)^```", section, flags=re.MULTILINE | re.DOTALL)[number]


def test_fastapi(node):
    names = {}
    exec(example("FastAPI"), names)

    async def main():
        async with names["app"].router.lifespan_context(names["app"]):
            return [await names["book"]("14C", guest) for guest in ("ann", "bob")]

    assert asyncio.run(main()) == [True, False]


def test_flask_django_celery(node):
    names = {}
    exec(example("Flask, Django, Celery"), names)
    assert [names["book"]("14C", guest) for guest in ("ann", "bob")] == [True, False]
    names["kv"]().close()


def test_settings(kv, capsys):
    kv.put("shop/checkout", "on")
    names = {}
    exec(example("Settings"), names)
    assert capsys.readouterr().out == "checkout is on\n"
    names["settings"].close()


def test_settings_with_defaults(kv, capsys):
    names = {"Settings": Settings}
    exec(example("Settings", 1), names)
    assert capsys.readouterr().out == "the fee is 0\n"
    names["settings"].close()


def test_settings_with_a_fallback(closed_port, monkeypatch):
    monkeypatch.setenv("KVRAFT_ENDPOINTS", closed_port)
    monkeypatch.setattr("kvraft_client.settings.DEFAULT_TIMEOUT_S", 0.1)
    names = {"Settings": Settings}
    exec(example("Settings", 2), names)
    assert names["settings"]["checkout"] == "off"
    shared.close()
