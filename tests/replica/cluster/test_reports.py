"""What members tell each other once a second, and the limits that follow from it."""

from dataclasses import replace
from itertools import count

import pytest

from kvraft.core.format.commands import Limit, Put, Reason, SetLimits
from kvraft.core.format.limits import RequestLimits
from kvraft.problems import Code
from kvraft.replica.cluster.reports import TEXT_BYTES, shortened
from kvraft.replica.peer_messages import Report, decode, encode
from kvraft.replica.stats.activity import Activity, ClusterActivity

MIB = 1 << 20
DISK_LOW = Code.DISK_LOW.of(free_mib=1, needed_mib=2)
USUAL = RequestLimits().state_bytes


def know(rig, *names: str) -> None:
    for name in names:
        rig.consensus.known[name] = rig.consensus.hello(name)


def hear(rig, **mebibytes: int) -> None:
    """Take what peers say of their settings, and then look at the limit."""
    for peer, limit in mebibytes.items():
        rig.replica.on_peer_message(peer, encode(Report(state_limit=limit * MIB)))
    rig.replica.send_report(0)


def settle(rig, seconds: float = 0.0) -> None:
    """Commit what the leader proposes."""
    rig.tick(seconds)
    rig.consensus.commit()


@pytest.mark.parametrize(
    ("own", "others", "limit"),
    [
        (1, {"n2": 512, "n3": 512}, 512),  # a smaller value on one node
        (2048, {"n2": 512, "n3": 512}, 512),  # a larger one
        (1, {"n2": 512}, 512),
        (600, {"n2": 600, "n3": 1}, 600),
        (100, {"n2": 100, "n3": 100}, 100),
    ],
)
def test_the_limit_of_the_state_is_what_most_members_say(make_rig, own, others, limit):
    rig = make_rig(state_mib=own)
    hear(rig, **others)

    assert rig.replica.status().state_limit_bytes == limit * MIB


def test_a_leader_without_reports_does_not_enforce_its_own_state_limit(make_rig):
    rig = make_rig(state_mib=1)
    know(rig, "n2", "n3")
    rig.replica.send_report(0)
    assert rig.replica.status().state_limit_bytes == USUAL


def test_a_limit_that_an_operator_has_set_counts_more_than_all_settings(make_rig):
    rig = make_rig(state_mib=1)
    rig.bootstrap()
    rig.lead()
    for disk, name in enumerate(("n1", "n2", "n3"), 1):
        said = replace(rig.consensus.hello(name), disk_id=disk)
        rig.consensus.known[name] = said
    for _ in range(9):  # it upgrades the cluster
        settle(rig, 1.0)
    hear(rig, n2=1, n3=1)
    assert rig.replica.status().state_limit_bytes == MIB

    rig.submit(SetLimits((Limit("state_bytes", 2 * MIB),)))
    settle(rig)
    assert rig.replica.status().state_limit_bytes == 2 * MIB, "at once"
    hear(rig, n2=1, n3=1)
    assert rig.replica.status().state_limit_bytes == 2 * MIB


def test_a_limit_of_memory_that_changes_counts_at_once(rig):
    rig.replica.on_peer_message("n2", encode(Report(memory_limit=100 * MIB)))
    rig.replica.send_report(4000 * MIB)
    assert rig.submit(Put(b"k", b"v"))[0].reason is Reason.NO_SPACE
    (problem,) = rig.replica.problems()
    assert "the store cannot grow" in problem.fact
    assert problem.code is Code.MEMORY_LIMIT
    assert (problem.fields["member"], problem.fields["limit_mib"]) == ("n2", "100")

    rig.replica.on_peer_message("n2", encode(Report(memory_limit=4000 * MIB)))
    rig.replica.send_report(4000 * MIB)
    assert rig.submit(Put(b"k", b"v")) == []
    assert rig.replica.problems() == ()


def test_a_peers_report_has_an_age(rig):
    said = Report(problems=(DISK_LOW,))
    rig.replica.on_peer_message("n2", encode(said))
    rig.runtime.time += 2.5

    assert rig.replica.status().peer_reports == {"n2": (2500, said)}


def test_a_peer_that_hangs_before_its_first_report_has_an_age_too(rig):
    know(rig, "n2")
    rig.replica.send_report(0)
    rig.runtime.time += 2.5
    rig.replica.send_report(0)

    assert rig.replica.status().peer_reports == {"n2": (2500, Report())}


def test_a_report_stays_small():
    texts = ("x" * (TEXT_BYTES - 100), "y" * 200, "short")
    long = Report(problems=tuple(Code.UNSPECIFIED.of(detail=text) for text in texts))

    assert shortened(long).problems == long.problems[::2]


def test_a_warning_that_names_a_file_in_another_encoding_is_reported(rig):
    know(rig, "n2")
    rig.host_problems = [Code.DATA_SET_ASIDE.of(path="caf\udce9")]
    rig.consensus.sent.clear()
    rig.replica.send_report(0)

    (told,) = rig.replica.status().problems
    assert told.fields == {"path": r"caf\udce9"}
    assert [str(*decode(data).problems) for _, data in rig.consensus.sent] == [str(told)]


# -- Activity


@pytest.fixture
def activity(rig):
    """The activity of a node that serves 10 requests between two reports, in one second."""
    totals = (Activity(number, 10 * number, number, 4 * number, number / 50) for number in count())
    made = rig.replica.reports.activity = ClusterActivity("n1", lambda: next(totals))
    know(rig, "n2")
    know(rig, "n3")
    rig.replica.send_report(0)
    assert not made.history  # a rate needs two readings
    return made


def sample_after(rig, activity, *reported: Activity):
    for each in reported:
        rig.replica.on_peer_message("n2", encode(Report(free_disk_bytes=1, activity=each)))
    rig.tick(1.0)
    rig.replica.send_report(0)
    return activity.history[-1][1:]


def test_the_peers_get_the_activity(rig, activity):
    sample_after(rig, activity)
    told = {peer: decode(payload).activity for peer, payload in rig.consensus.sent[-2:]}

    assert told == dict.fromkeys(("n2", "n3"), Activity(1, 10, 1, 4, 0.02))


def test_the_rates_of_the_members_are_added_up(rig, activity):
    assert sample_after(rig, activity, Activity(2, 60, 4)) == (40, 3, pytest.approx(5), ("n3",))


def test_reports_that_arrive_unevenly_lose_no_error_and_leave_no_gap(rig, activity):
    assert sample_after(rig, activity, Activity(1, 30, 8), Activity(1, 30))[:2] == (40, 5)
    assert sample_after(rig, activity)[0] == 40


def test_a_silent_member_is_missing_until_it_reports_again(rig, activity):
    sample_after(rig, activity, Activity(1, 30))
    *_, (requests, _, _, missing) = (sample_after(rig, activity) for _ in range(3))
    assert (requests, missing) == (10, ("n2", "n3"))
    assert sample_after(rig, activity, Activity())[3] == ("n2", "n3")  # it has just restarted
    assert sample_after(rig, activity, Activity(1, 5))[::3] == (15, ("n3",))
