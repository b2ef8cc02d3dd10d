"""Authenticated calls leave no reference cycles, which a node with a frozen heap never frees."""
# ruff: noqa: F811 - tests name the imported fixtures

import gc

import pytest

from kvraft.api.access.controller import Submission
from tests.support.nodes.access_node import closed_node, open_node  # noqa: F401 - fixtures

pytestmark = pytest.mark.tier("slow")

PUTS = 20


def submissions():
    return sum(type(each) is Submission for each in gc.get_objects())


def test_pipelined_writes_are_freed_without_the_garbage_collector(closed_node):
    gc.disable()
    try:
        before = submissions()
        for _ in range(PUTS):
            closed_node.admin.put("key", "value")
        assert submissions() - before < PUTS // 2  # the stream may still hold its last call
    finally:
        gc.enable()
