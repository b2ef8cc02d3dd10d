"""Extreme nesting in an operation of `kvraft txn` gets a message instead of a traceback."""

import pytest

from kvraft.cli.data.operation_text import words_of
from kvraft_client import InvalidRequest

pytestmark = pytest.mark.tier("slow")


def test_a_deeply_nested_value_is_refused_with_a_remedy():
    with pytest.raises(InvalidRequest, match="single quotes"):
        words_of("put k " + "[" * 100_000 + '"a"')
