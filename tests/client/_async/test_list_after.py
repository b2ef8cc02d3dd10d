"""A listing continues after a key, within its prefix or range."""

import pytest

from kvraft_client import Client, Compacted, InvalidRequest


@pytest.mark.parametrize("target", [{"prefix": "ann/"}, {"start": "ann/", "end": "ann0"}])
@pytest.mark.parametrize(
    ("after", "reverse", "wanted"),
    [
        ("ann/1", False, "234"),
        ("ann/4", True, "321"),
        ("ann/25", False, "34"),
        ("a", False, "1234"),
        ("z", True, "4321"),
        ("ann/4", False, ""),
        ("ann/1", True, ""),
    ],
)
def test_a_listing_continues_after_a_key(store, connect, target, after, reverse, wanted):
    kv = connect(store)
    for key in "al/9", "ann/1", "ann/2", "ann/3", "ann/4", "bob/0":
        kv.put(key, key[-1])

    found = kv.list(**target, after=after, reverse=reverse, page_size=2)

    assert b"".join(each.value for each in found).decode() == wanted


def test_a_prefix_with_a_start_names_the_right_argument(kv):
    with pytest.raises(InvalidRequest, match="after="):
        kv.list("ann/", start="ann/2")


def test_a_compacted_listing_says_how_to_continue(start):
    node = start()
    with Client(node.endpoint) as kv:
        for key in "p/1", "p/2":
            kv.put(key, "")
        listing = kv.list("p/", page_size=1)
        last = next(listing)
        kv.put("other", "")
        node.store.compact()

        with pytest.raises(Compacted, match="after="):
            next(listing)
        assert [each.key for each in kv.list("p/", after=last.key)] == [b"p/2"]
