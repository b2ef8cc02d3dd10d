"""Values are cheap to make, and still equal, hashed and unchangeable like frozen ones."""

import pytest

from kvraft.core.format.commands import Delete, Put, Request, SessionRequestId


def test_they_are_equal_and_hashed_by_their_fields():
    one, same, other = Put(b"k", b"v"), Put(b"k", b"v"), Put(b"k", b"w")
    assert one == same
    assert hash(one) == hash(same)
    assert one != other
    assert Delete(b"k") != Put(b"k", False)
    identity = SessionRequestId(1, 2, 1)
    assert Request(one, identity=identity) == Request(one, identity=identity, digest=b"x")
    assert len({one, same, other, Request(one, digest=b"x"), Request(one)}) == 3


def test_values_have_no_other_attributes():
    with pytest.raises(AttributeError):
        Put(b"k", b"v").more = 1
