"""Which addresses a discovering client asks, uses and gives up."""

import pytest

from kvraft_client._policy.discovery import (
    REFRESH_S,
    MemberReport,
    is_hint,
    pause_s,
    to_check,
    to_use,
)
from kvraft_client._policy.endpoints import Endpoints
from kvraft_client._policy.failures import Failure

GIVEN = ("a", "b")


def test_nothing_is_asked_while_all_members_are_reached():
    assert to_check(GIVEN, {"c": "n3"}, MemberReport({"n3": "c"})) == []


def test_given_endpoints_are_asked_again_while_a_member_is_missing():
    assert to_check(GIVEN, {"c": "n3"}, MemberReport({"n3": "c", "n4": "d", "n5": ""})) == [
        "a",
        "b",
        "d",
    ]
    assert to_check(GIVEN, {"c": "n3"}, MemberReport(hearsay=["c", "d"])) == ["a", "b", "d"]


def test_an_address_is_used_only_once_a_member_has_answered_there():
    heard = MemberReport({"n1": "a", "n3": "c", "n4": "d", "n5": "e"})

    assert to_use(GIVEN, {"a": "n1"}, heard, {"c": "n3", "e": "n9"}) == {"a": "n1", "c": "n3"}


def test_only_a_confirmed_list_takes_endpoints_away():
    used = {"a": "n1", "b": None, "c": "n3"}

    assert to_use(GIVEN, used, MemberReport(hearsay=["d"]), {"d": "n4"}) == used | {"d": "n4"}
    assert to_use(GIVEN, used, MemberReport({"n3": "c"}), {}) == {"c": "n3"}


def test_a_given_endpoint_stays_although_its_node_advertises_another():
    used = {"a": "n1", "c": "n3"}

    assert to_use(GIVEN, used, MemberReport({"n1": "x", "n3": "y"}), {}) == {"a": "n1"}


def test_a_member_keeps_its_address_if_the_answering_node_knows_none():
    used = {"a": "n1", "c": "n3"}

    assert to_use(GIVEN, used, MemberReport({"n1": "a", "n3": ""}), {}) == used


def test_the_last_endpoint_is_never_given_up():
    assert to_use(GIVEN, {"a": "n1"}, MemberReport({"n2": "x"}), {}) == {"a": "n1"}


@pytest.mark.parametrize(
    ("reason", "hints"),
    [(None, True), ("NO_QUORUM", True), ("OVERLOAD", False), ("INVALID", False)],
)
def test_only_failures_of_nodes_are_hints(reason, hints):
    assert is_hint(Failure("UNAVAILABLE", "", "a", sent=True, reason=reason)) is hints


def test_clients_do_not_poll_in_step():
    assert REFRESH_S / 2 < pause_s(0.0) < pause_s(0.99) <= REFRESH_S


def test_a_call_may_end_at_an_endpoint_that_was_given_up():
    endpoints = Endpoints(GIVEN, 1.0)
    endpoints.answered("a", "n1", 1, 0.0)
    endpoints.use({"c": "n3"})

    endpoints.failed("a", 0.0, 0.0)

    assert (endpoints.choose(9.0), endpoints.choose(9.0, ["c"])) == ("c", None)


def test_another_cluster_at_former_addresses_is_not_taken_for_a_restored_one():
    endpoints = Endpoints(GIVEN, 1.0)
    assert all(endpoints.is_of(each, 7) for each in GIVEN)
    endpoints.use({"c": "n3"})

    assert [endpoints.is_of(each, 8) for each in GIVEN] == [False, False]
