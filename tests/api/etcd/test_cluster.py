"""etcd's Cluster and Maintenance services, through the JSON gateway of a scripted node."""

import hashlib
import json
from base64 import b64decode
from dataclasses import replace
from functools import partial

import grpc.aio
import pytest
import pytest_asyncio

from kvraft.api.common.context import RequestContext
from kvraft.api.common.errors import StatusCode
from kvraft.api.etcd import cluster, maintenance
from kvraft.api.etcd.cluster import MemberDirectory, Urls
from kvraft.api.etcd.services import EtcdServices
from kvraft.core.checks.members import promoted
from kvraft.core.format.commands import Bootstrap, Delete, Member, Outcome, Put, Reason, Upgrade
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.etcd import cluster_pb2, cluster_pb2_grpc
from kvraft.formats.etcd_snapshot import TAIL_BYTES, backup_size
from kvraft.problems import Code
from kvraft.replica.cluster.reports import PeerReport
from kvraft.replica.outcomes import RequestFailure
from kvraft.replica.peer_messages import Report
from tests.support.nodes.http_node import serving
from tests.support.nodes.scripted_node import BytesBackup, ScriptedNode

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

URLS = {
    "n1": Urls("http://a:4380", "http://a:4379", "http://a:4379"),
    "n2": Urls("http://b:4380", "http://b:4379", "http://b:4381"),
    "n3": Urls("http://c:4380"),
}
NEW = {"peerURLs": ["http://d:4380"]}


async def waiting_at(address):
    return {"d:4380": "n4"}.get(address)


def formed(name="n1"):
    node = ScriptedNode(name)
    members = tuple(Member(f"n{number}", number, NEWEST_VERSION) for number in (1, 2, 3))
    node.apply(Bootstrap(0x1234, members, ApplyLimits()))
    node.apply(Upgrade(NEWEST_VERSION))
    node.serving.on_barrier()
    return node


@pytest_asyncio.fixture
async def http():
    members = MemberDirectory(lambda: URLS, waiting_at)
    async with serving(node=formed(), etcd=partial(EtcdServices, members=members)) as running:
        yield running


async def call(http, path, **fields):
    return (await http.ask("POST", f"/v3/{path}", json.dumps(fields))).json


async def ids(http):
    return {it["name"]: it["ID"] for it in (await call(http, "cluster/member/list"))["members"]}


# -- Members


async def test_the_member_list_has_the_urls_of_the_callers_protocol(http):
    by_json = (await call(http, "cluster/member/list"))["members"]
    async with grpc.aio.insecure_channel(http.grpc.address) as channel:
        stub = cluster_pb2_grpc.ClusterStub(channel)
        by_grpc = await stub.MemberList(cluster_pb2.MemberListRequest())

    assert {it["name"]: it.get("clientURLs") for it in by_json} == {
        "n1": ["http://a:4379"], "n2": ["http://b:4381"], "n3": None,
    }  # fmt: skip
    assert {it.name: [*it.peerURLs, *it.clientURLs] for it in by_grpc.members} == {
        "n1": ["http://a:4380", "http://a:4379"],
        "n2": ["http://b:4380", "http://b:4379"],
        "n3": ["http://c:4380"],
    }
    assert str(by_grpc.header.member_id) == (await ids(http))["n1"]
    assert not http.node.barriers


async def test_the_header_hides_the_term_of_an_election_without_a_winner(http):
    http.node.term, http.node.leader, http.node.reachable = 9, None, False
    status = await call(http, "maintenance/status")

    assert (status["header"]["raft_term"], status["raftTerm"]) == ("7", "9")
    assert (status["errors"], status.get("leader")) == (["etcdserver: no leader"], None)


async def test_a_waiting_node_is_added_as_a_learner_and_gets_a_new_id_when_added_again(http):
    first = (await call(http, "cluster/member/add", **NEW))["member"]
    assert (first["name"], first["isLearner"]) == ("n4", True)
    removed = await call(http, "cluster/member/remove", ID=first["ID"])
    assert sorted(it["name"] for it in removed["members"]) == ["n1", "n2", "n3"]

    before = http.node.store.configuration
    again = replace(before.peers[0], name="n4", since=99, is_learner=True)
    http.node.apply(replace(before, generation=3, peers=(*before.peers, again)))
    repeated = await call(http, "cluster/member/remove", ID=first["ID"])

    assert (repeated["code"], repeated["message"]) == (5, "etcdserver: member not found")
    assert "n4" in await ids(http)


@pytest.mark.parametrize(
    ("urls", "code", "text"),
    [
        ([], 3, "given member URLs are invalid"),
        (["d:4380"], 3, "given member URLs are invalid"),
        (["http://d"], 3, "given member URLs are invalid"),
        (["http://d:4380/path"], 3, "given member URLs are invalid"),
        (101 * ["http://d:4380"], 3, "given member URLs are invalid"),
        (["http://b:4380"], 9, "Peer URLs already exists"),
        (["http://e:4380"], 12, "kvraft member add"),
        (["http://d:4380", "http://e:4380"], 12, "only one peer address"),
    ],
)
async def test_an_addition_is_refused_with_the_reason(http, urls, code, text):
    answer = await call(http, "cluster/member/add", peerURLs=urls)
    assert (answer["code"], text in answer["message"], http.node.submitted) == (code, True, [])


async def test_a_removal_passes_the_safety_checks(http, monkeypatch):
    known, node = await ids(http), http.node
    assert "members" in await call(http, "cluster/member/remove", ID=known["n3"])
    last = await call(http, "cluster/member/remove", ID=known["n2"])
    assert (last["code"], "only voter" in last["message"]) == (9, True)

    added = (await call(http, "cluster/member/add", **NEW))["member"]
    silent = RequestFailure(Reason.MEMBER_SILENT, Outcome.NOT_APPLIED, "no quorum afterwards")
    monkeypatch.setattr(node, "submit", lambda _command, _deadline, done, *_: done(silent))
    monkeypatch.setattr("kvraft.api.native.members.RETRY_FOR_S", 0)
    refused = await call(http, "cluster/member/remove", ID=added["ID"])
    assert (refused["code"], "not enough started members" in refused["message"]) == (9, True)
    assert refused["details"][0]["metadata"]["message"] == "no quorum afterwards"


async def test_a_promotion_succeeds_only_for_a_voter(http, monkeypatch):
    monkeypatch.setattr(cluster, "RETRY_FOR_S", 0)
    added = (await call(http, "cluster/member/add", **NEW))["member"]
    early = await call(http, "cluster/member/promote", ID=added["ID"])
    assert (early["code"], early["message"]) == (9, cluster.NOT_IN_SYNC.message)

    http.node.apply(promoted(http.node.store.configuration, "n4"))
    members = (await call(http, "cluster/member/promote", ID=added["ID"]))["members"]
    assert [it.get("isLearner") for it in members] == [None] * 4


async def test_an_update_confirms_only_the_recorded_address(http):
    update = partial(call, http, "cluster/member/update", ID=(await ids(http))["n2"])
    assert "members" in await update(peerURLs=["http://b:4380"])
    refused = await update(**NEW)
    assert (refused["code"], "--peer-advertise d:4380" in refused["message"]) == (12, True)


# -- Maintenance


async def test_the_status_has_a_plain_version_and_a_size_that_etcdctl_can_divide_by(http):
    status = await call(http, "maintenance/status")
    assert (status["version"], status["dbSize"]) == ("3.6.0", "1")
    assert status["leader"] == status["header"]["member_id"]
    assert (await http.ask("GET", "/version")).json["etcdcluster"] == "3.6.0"


async def test_the_alarm_lasts_while_the_leader_lacks_space(http, monkeypatch):
    node, alarm = http.node, partial(call, http, "maintenance/alarm")
    node.leader = "n2"
    assert "alarms" not in await alarm()
    assert "alarms" not in await alarm(action="DEACTIVATE", alarm="NOSPACE")
    assert (await alarm(action="ACTIVATE", alarm="NOSPACE"))["code"] == 12
    assert (await http.ask("GET", "/health")).json == {"health": "true", "reason": ""}

    full = Report(problems=(Code.LEADER_DISK_LOW.of(free_bytes=1, needed_bytes=2),))
    status = replace(node.status(), peer_reports={"n2": PeerReport(0, full)})
    monkeypatch.setattr(node, "status", lambda: status)
    assert (await alarm())["alarms"] == [{"memberID": (await ids(http))["n2"], "alarm": "NOSPACE"}]
    assert "alarms" not in await alarm(alarm="CORRUPT")
    assert (await alarm(action="DEACTIVATE", alarm="NOSPACE"))["code"] == 9
    health = await http.ask("GET", "/health")
    assert (health.status, health.json["reason"]) == (503, "ALARM NOSPACE")
    assert (await http.ask("GET", "/health?exclude=CORRUPT&exclude=NOSPACE")).status == 200
    assert maintenance.lacks_space(
        replace(status, peer_reports={}, state_bytes=9, state_limit_bytes=9)
    )


async def test_health_needs_a_leader_unless_it_is_serializable(http):
    http.node.leader = None
    assert (await http.ask("GET", "/health")).json["reason"] == "RAFT NO LEADER"
    assert (await http.ask("GET", "/health?serializable=true")).status == 200


async def test_the_hash_of_a_revision_is_not_changed_by_later_writes(http):
    node, hashed = http.node, partial(call, http, "maintenance/hashkv")
    for number in range(2_500):  # more than one step
        node.apply(Put(b"%d" % number, b"v"))
    first = await hashed()
    node.apply(Put(b"999", b"changed"))
    node.apply(Delete(b"5"))
    past, present = await hashed(revision=first["hash_revision"]), await hashed()

    assert past["hash"] == first["hash"] != present["hash"]
    assert (await call(http, "maintenance/hash"))["hash"] == present["hash"]
    assert first["compact_revision"] == "-1"
    assert (await hashed(revision=9_999))["message"].endswith("is a future revision")


@pytest.mark.parametrize("size", [100, 496, 497, 512, 2_300_000])
async def test_a_snapshot_is_the_backup_with_the_trailer_that_etcdctl_checks(http, size):
    framing = len(BytesBackup(b"x", 5, 4).file()) - 1
    http.node.backup = BytesBackup(b"x" * (size - framing), 5, 4)
    backup = http.node.backup.file()
    lines = (await http.ask("POST", "/v3/maintenance/snapshot")).body.splitlines()
    parts = [json.loads(line)["result"] for line in lines]
    data = b"".join(b64decode(part["blob"]) for part in parts)

    assert len(data) % 512 == 32
    assert data[-32:] == hashlib.sha256(data[:-32]).digest()
    assert data[: backup_size(len(data), data[-TAIL_BYTES:])] == backup
    left = len(data) - 32
    for part in parts[:-1]:
        left -= len(b64decode(part["blob"]))
        assert int(part.get("remaining_bytes", 0)) == left


async def test_defragment_takes_a_snapshot_and_reports_its_failure(http):
    assert await call(http, "maintenance/defragment") == {}
    http.node.script = [RequestFailure(Reason.NO_SPACE, Outcome.NOT_APPLIED, "disk full")]
    assert (await call(http, "maintenance/defragment"))["code"] == StatusCode.RESOURCE_EXHAUSTED


async def test_only_the_leader_moves_leadership_and_only_to_a_voter(http):
    learner = (await call(http, "cluster/member/add", **NEW))["member"]["ID"]
    move, known = partial(call, http, "maintenance/transfer-leadership"), await ids(http)
    for target in (learner, 0):
        assert (await move(targetID=target))["message"] == "etcdserver: bad leader transferee"
    assert (await move(targetID=known["n3"]), http.node.leader) == ({}, "n3")
    assert (await move(targetID=known["n1"]))["message"] == "etcdserver: not leader"


async def test_defragment_succeeds_while_a_long_snapshot_continues(http, monkeypatch):
    monkeypatch.setattr(RequestContext, "deadline", lambda *_: http.node.now() + 0.01)
    deadlines = []
    http.node.take_snapshot = lambda deadline, _done: deadlines.append(deadline)
    assert await call(http, "maintenance/defragment") == {}
    assert deadlines[0] > http.node.now() + 60
