"""`kvraft bootstrap` waits while a member's host name does not resolve."""

from types import SimpleNamespace

import pytest

from kvraft.cli.admin import dns_wait
from kvraft.problems import DNS_CACHE, Code
from kvraft_client._results.cluster import NodeWarning
from kvraft_client.errors import InvalidRequest

pytestmark = pytest.mark.tier("slow")

UNRESOLVED = Code.HOST_UNRESOLVED.of(peer="n2", address="n2.example:4380", detail="no such name")
ONE_WAY = Code.ONE_WAY_CONNECTION.of(node="n1", peers="n2, n3", detail="")


class WaitingNode:
    """A client of a node that has one problem, and refuses the first requests to bootstrap."""

    def __init__(self, problem, refusals):
        self.problem, self.refusals, self.calls = problem, refusals, 0

    def status(self):
        problem = self.problem
        warning = NodeWarning(problem.code.name, problem.fact, problem.advice, problem.fields)
        warnings = [warning] if self.calls < self.refusals else []
        return [SimpleNamespace(name="n1", cluster_id=0, warnings=warnings)]

    def begin_cluster(self, *, without, timeout):
        self.calls += 1
        if self.calls <= self.refusals:
            raise InvalidRequest("n2 is not reachable; run `kvraft bootstrap --without n2`")

    def bootstrap(self, *without):
        dns_wait.bootstrap_after_dns(self, self.status(), without, timeout=None)


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch):
    monkeypatch.setattr(dns_wait, "POLL_S", 0)


@pytest.mark.parametrize("problem", [UNRESOLVED, ONE_WAY])
def test_a_cached_answer_is_waited_out_and_named_once(capsys, problem):
    node = WaitingNode(problem, refusals=3)

    node.bootstrap()

    assert node.calls == 4
    assert capsys.readouterr().err.count(DNS_CACHE) == 1


def test_the_final_error_names_the_cache_and_does_not_offer_without(monkeypatch):
    monkeypatch.setattr(dns_wait, "WAIT_S", 0)

    with pytest.raises(InvalidRequest, match=DNS_CACHE) as raised:
        WaitingNode(UNRESOLVED, refusals=9).bootstrap()

    assert "--without" not in str(raised.value)


@pytest.mark.parametrize(
    ("problem", "without"),
    [(UNRESOLVED, ["n2"]), (ONE_WAY, ["n2", "n3"]), (Code.LISTENING_FOR_MEMBERS.of(), [])],
)
def test_any_other_refusal_is_reported_at_once(problem, without):
    node = WaitingNode(problem, refusals=9)

    with pytest.raises(InvalidRequest, match="n2 is not reachable"):
        node.bootstrap(*without)

    assert node.calls == 1
