"""What is a majority, and how far it has come, as a function of the members."""

from itertools import chain, combinations, product

import pytest

from kvraft.consensus.quorum import Configuration


def members(names):
    """`abc +d`: three voters and a learner."""
    voters, _, learners = names.partition(" +")
    return Configuration(frozenset(voters), frozenset(learners))


def groups(names):
    """Every group of these names, the empty one too."""
    return chain.from_iterable(combinations(names, size) for size in range(len(names) + 1))


@pytest.mark.parametrize(
    ("names", "enough", "too_few"),
    [
        ("a", ["a"], [""]),
        ("ab", ["ab"], ["a", "b"]),
        ("abc", ["ab", "bc", "ac", "abc"], ["", "a", "c"]),
        ("abcd", ["abc", "bcd"], ["ab", "cd"]),
        ("abcde", ["abc", "ade", "abcd"], ["ab", "de"]),
        ("abc +d", ["ab"], ["ad", "d"]),
        ("a +bcd", ["a"], ["bcd"]),
        ("abc", ["abx"], ["ax", "xyz", "aaa"]),
    ],
)
def test_a_quorum_is_more_than_half_of_the_voters(names, enough, too_few):
    configuration = members(names)
    assert [group for group in enough if not configuration.is_quorum(group)] == []
    assert [group for group in too_few if configuration.is_quorum(group)] == []


@pytest.mark.parametrize(
    ("names", "positions", "reached"),
    [
        ("a", {}, 0),
        ("a", {"a": 7}, 7),
        ("ab", {"a": 7, "b": 5}, 5),
        ("abc", {"a": 7}, 0),
        ("abc", {"a": 7, "b": 5}, 5),
        ("abc", {"b": 7, "c": 5}, 5),
        ("abc", {"a": 1, "b": 7, "c": 7}, 7),
        ("abc", {"a": 9, "b": 7, "c": 5}, 7),
        ("abcd", {"a": 9, "b": 7, "c": 5, "d": 3}, 5),
        ("abcde", {"a": 9, "b": 9, "c": 4, "d": 3, "e": 2}, 4),
        ("abcde", {"a": 9, "b": 9}, 0),
        ("abc +d", {"a": 9, "b": 2, "d": 9}, 2),
        ("abc", {"a": 9, "x": 9, "y": 9}, 0),
    ],
)
def test_the_highest_position_that_a_majority_has_reached(names, positions, reached):
    assert members(names).reached(positions, 0) == reached


@pytest.mark.parametrize("names", ["a", "ab", "abc", "abcd", "abcde"])
def test_a_majority_has_reached_it_and_none_has_come_further(names):
    configuration = members(names)
    for each in product(range(3), repeat=len(names)):
        positions = dict(zip(names, each, strict=True))
        reached = configuration.reached(positions, 0)
        assert configuration.is_quorum(name for name in names if positions[name] >= reached)
        assert not configuration.is_quorum(name for name in names if positions[name] > reached)


@pytest.mark.parametrize("names", ["a", "ab", "abc", "abcd", "abcde"])
def test_two_quorums_meet_also_if_one_voter_was_added(names):
    before, after = members(names), members(f"{names}x")
    old = [set(group) for group in groups(names) if before.is_quorum(group)]
    new = [set(group) for group in groups(f"{names}x") if after.is_quorum(group)]
    assert all(one & other for one in old for other in [*old, *new])


def test_the_others_are_all_members_but_one_by_name():
    assert members("cab +d").others("b") == ("a", "c", "d")
