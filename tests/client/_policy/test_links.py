"""Which connections get the limits for a slow link."""

import pytest

from kvraft_client._policy.failures import Failure
from kvraft_client._policy.links import SLOW_REQUEST_S, Links

LATE = Failure("DEADLINE_EXCEEDED", "", "a:1", sent=False)


def limits(links):
    return [links.limit_s(address, 1.0) for address in ("a:1", "b:1")]


def test_a_client_without_a_near_node_is_patient_after_its_first_timeout():
    links = Links()
    assert limits(links) == [1.0, 1.0]
    links.failed(LATE)
    links.measured("b:1", 0.6)
    assert limits(links) == [SLOW_REQUEST_S, SLOW_REQUEST_S]


def test_beside_a_near_node_only_the_failed_endpoint_gets_more_time_until_it_is_fast():
    links = Links()
    links.failed(LATE)
    links.measured("b:1", 0.01)
    assert limits(links) == [SLOW_REQUEST_S, 1.0]
    links.measured("a:1", 0.01)
    assert limits(links) == [1.0, 1.0]


def test_a_login_passes_two_frozen_nodes_before_it_becomes_patient():
    links, is_patient = Links(), []
    for _ in range(3):
        is_patient.append(links.is_slow_for_login("b:1"))
        links.failed(LATE)
    assert is_patient == [False, False, True]


@pytest.mark.parametrize(
    "failure",
    [
        Failure("UNAVAILABLE", "Connection refused", "a:1", sent=False),
        Failure("UNAVAILABLE", "", "a:1", sent=False, reason="NO_QUORUM"),
        Failure("DEADLINE_EXCEEDED", "", "a:1", sent=True),
    ],
)
def test_other_failures_say_nothing_about_the_link(failure):
    links = Links()
    links.failed(failure)
    assert limits(links) == [1.0, 1.0]
