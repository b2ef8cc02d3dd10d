"""When real nodes serve their local state, and nodes that require access control."""

import json
import secrets
import shutil

import grpc
import pytest

from kvraft.etcd import auth_pb2, maintenance_pb2, watch_pb2
from kvraft.etcd import kv_pb2 as etcd_pb2
from kvraft.etcd.auth_pb2_grpc import AuthStub
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft.etcd.maintenance_pb2_grpc import MaintenanceStub
from kvraft.etcd.watch_pb2_grpc import WatchStub
from kvraft.storage.disk import OsDisk
from kvraft.storage.serving_floor import FloorFile, ServingFloor
from kvraft.v1 import access_pb2, cluster_pb2, kv_pb2
from kvraft.v1.access_pb2_grpc import AccessServiceStub
from kvraft.v1.cluster_pb2_grpc import ClusterServiceStub
from kvraft.v1.kv_pb2_grpc import KVServiceStub
from kvraft.v1.watch_pb2 import WatchRequest
from kvraft.v1.watch_pb2_grpc import WatchServiceStub
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS
from kvraft_client import InvalidRequest, KvraftError
from tests.harness.waiting import LIMIT_S, until
from tests.support.processes import command_line
from tests.support.processes.closable import wait_until_closable

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

LOCAL = kv_pb2.CONSISTENCY_SERIALIZABLE
RECOVERY = secrets.token_hex(32)
CALLS = {
    "get": lambda at, **o: KVServiceStub(at).Get(
        kv_pb2.GetRequest(key=b"k", consistency=LOCAL), **o
    ),
    "get at a revision": lambda at, **o: KVServiceStub(at).Get(
        kv_pb2.GetRequest(key=b"k", revision=2), **o
    ),
    "watch": lambda at, **o: next(
        WatchServiceStub(at).Watch(WatchRequest(prefix=b"", start_revision=2), **o)
    ),
    "contention": lambda at, **o: ClusterServiceStub(at).Contention(
        cluster_pb2.ContentionRequest(), **o
    ),
    "refusals": lambda at, **o: AccessServiceStub(at).ListRefusals(
        access_pb2.ListRefusalsRequest(), **o
    ),
    "backup": lambda at, **o: list(
        ClusterServiceStub(at).Snapshot(cluster_pb2.SnapshotRequest(consistency=LOCAL), **o)
    ),
    "etcd range": lambda at, **o: KVStub(at).Range(
        etcd_pb2.RangeRequest(key=b"k", serializable=True), **o
    ),
    "etcd watch": lambda at, **o: next(
        WatchStub(at).Watch(iter([watch_pb2.WatchRequest(create_request={"key": b"k"})]), **o)
    ),
    "status": lambda at, **o: ClusterServiceStub(at).Status(cluster_pb2.StatusRequest(), **o),
    "etcd status": lambda at, **o: MaintenanceStub(at).Status(maintenance_pb2.StatusRequest(), **o),
}
STATUS = {"status", "etcd status"}


@pytest.fixture
def with_recovery(tmp_path):
    file = tmp_path / "recovery.token"
    file.write_text(RECOVERY)
    return "--recovery-token-file", str(file)


def code_of(machine, name, token=""):
    """Return the status of one call, once the node listens."""
    metadata = (("authorization", token),) if token else ()
    with grpc.insecure_channel(machine.endpoint, CHANNEL_OPTIONS) as channel:
        grpc.channel_ready_future(channel).result(LIMIT_S)
        while True:
            try:
                response = CALLS[name](channel, metadata=metadata, timeout=1)
            except grpc.RpcError as error:
                if error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED:  # a busy machine
                    return error.code().name
            else:
                return "CANCELED" if name == "etcd watch" and response.canceled else "OK"


def codes(machine, token=""):
    return {name: code_of(machine, name, token) for name in CALLS}


def served(names, others):
    return {name: "OK" if name in names else others for name in CALLS}


def kvraft(machine, *words, token=""):
    """Run a command, and return its exit status and its output."""
    environment = {"KVRAFT_ENDPOINTS": machine.endpoint, "KVRAFT_TOKEN": token, "COLUMNS": "400"}
    done = command_line.kvraft(*map(str, words), **environment)
    return done.exit_code, done.output


def add_admin(machine, token=""):
    with machine.client(token=token) as kv:
        until(lambda: not any("format" in it for it in kv.access.status().obstacles))
        kv.access.add_user("alice", roles=["admin"])
        return kv.access.create_token("alice").secret


def start_with_a_key(machines):
    machines.start()
    wait_until_closable(machines.endpoints)
    with machines["n1"].client() as kv:
        kv.put("k", "secret")
    machines.wait_ready()


def warnings(machine, token):
    with machine.client(token=token) as kv:
        return {each.code: each for each in kv.status()[0].warnings}


@pytest.mark.tier("release")
def test_a_restarted_node_serves_etcd_clients_only_after_a_read_barrier(machines):
    start_with_a_key(machines)
    n1, n2, _ = everyone = machines.of("n1 n2 n3")
    for each in everyone:
        each.stop()

    n1.start()
    assert codes(n1) == served(CALLS.keys() - {"etcd range", "etcd watch"}, "UNAVAILABLE")

    with grpc.insecure_channel(n1.endpoint) as channel:
        request = etcd_pb2.RangeRequest(key=b"k", serializable=True)
        waiting = KVStub(channel).Range.future(request, timeout=LIMIT_S)
        n2.start()
        assert (waiting.result().kvs[0].value, waiting.result().header.raft_term > 0) == (
            b"secret",
            True,
        )


@pytest.mark.tier("release")
def test_a_node_that_never_caught_up_gives_only_the_recovery_token_a_marked_backup(
    machines, with_recovery, tmp_path
):
    start_with_a_key(machines)
    n1, n2, _ = everyone = machines.of("n1 n2 n3")
    for each in everyone:
        each.stop()
    # The directory of a node that was stopped halfway has entries, and its initial floor.
    FloorFile(OsDisk(), str(n1.data / "snapshots")).save(ServingFloor())

    n1.start(*with_recovery)
    assert codes(n1) == served(STATUS, "UNAVAILABLE")
    assert codes(n1, RECOVERY) == served({*STATUS, "backup", "refusals"}, "UNAVAILABLE")

    backup = tmp_path / "backup"
    status, said = kvraft(n1, "snapshot", "save", "--serializable", backup, token=RECOVERY)
    assert (status, "the backup is incomplete" in said) == (0, True)
    status, said = kvraft(n1, "snapshot", "check", backup)
    assert (status, "the backup is incomplete" in said, "1 key" in said) == (0, True, True)
    shutil.rmtree(n2.data)
    n2.start("--restore", str(backup))
    n2.logged("WARNING the backup is incomplete")


def test_a_crash_that_loses_the_commit_index_does_not_reopen_a_node(machines):
    start_with_a_key(machines)
    n1, *_ = everyone = machines.of("n1 n2 n3")
    admin = add_admin(n1)
    unsynced = {each: (each.data / "committed").read_bytes() for each in everyone}
    with n1.client(token=admin) as kv:
        kv.access.set_mode("on")
        until(lambda: not kv.access.status().pending_members)
    for each in everyone:
        each.kill()
        (each.data / "committed").write_bytes(unsynced[each])

    n1.start()

    assert "OK" not in codes(n1).values()


def test_a_member_that_has_missed_the_switch_is_named_until_it_returns(machines):
    start_with_a_key(machines)
    leader = machines.leader()
    absent = next(each for each in machines if each is not leader)
    admin = add_admin(leader)
    absent.pause()

    status, said = kvraft(leader, "access", "on", token=admin)
    assert (status, f"serve their data to anybody: {absent.name};" in said) == (0, True)
    until(lambda: "to anybody" in kvraft(leader, "status", token=admin)[1])

    absent.resume()
    until(lambda: "to anybody" not in kvraft(leader, "status", token=admin)[1])
    # The member refuses a read only after a read barrier, which can fail just after its return.
    first = until(lambda: (code := code_of(absent, "get")) != "UNAVAILABLE" and code)
    assert first == "UNAUTHENTICATED"


@pytest.mark.tier("release")
def test_a_new_cluster_that_requires_access_control_is_never_open(machines, with_recovery):
    n1, n2, n3 = everyone = machines.of("n1 n2 n3")
    n1.start("--require-access-control", *with_recovery)
    assert "OK" not in codes(n1).values()
    with grpc.insecure_channel(n1.endpoint) as channel:  # a login must move on to another node
        login = AccessServiceStub(channel).Login.future(access_pb2.LoginRequest(user="u"))
        etcd = AuthStub(channel).Authenticate.future(auth_pb2.AuthenticateRequest(name="u"))
        assert (login.code().name, etcd.code().name) == ("UNAVAILABLE", "UNAVAILABLE")
    n2.start("--require-access-control")
    n3.start("--require-access-control")
    n2.logged("serves only probes and its recovery token")
    admin = add_admin(n1, RECOVERY)
    assert "OK" not in {*codes(n2).values(), *codes(n2, admin).values()}
    refused = pytest.raises(KvraftError, match="accepts only its recovery token")
    with n2.client(token=admin) as kv, refused:
        kv.put("k", "v")

    until(lambda: kvraft(n1, "access", "on", token=RECOVERY)[0] == 0)

    for each in everyone:
        with each.client(token=admin) as kv:
            kv.put("k", "v")
            for mode in ("off", "dry-run"):
                with pytest.raises(InvalidRequest, match="--require-access-control is set on"):
                    kv.access.set_mode(mode)
    assert code_of(n2, "get") == "UNAUTHENTICATED"


@pytest.mark.tier("release")
def test_the_restore_of_an_open_backup_says_so_and_can_stay_closed(machines, with_recovery):
    n1, backup = machines["n1"], machines.folder / "backup"
    n1.serve("--single")
    with n1.client() as kv:
        kv.put("k", "secret")
        admin = add_admin(n1)
        kv.snapshot(backup)
    n1.stop()
    shutil.rmtree(n1.data)
    assert "access control is off" in kvraft(n1, "snapshot", "check", backup)[1]
    checked = json.loads(kvraft(n1, "snapshot", "check", "-o", "json", backup)[1])
    assert (checked["access_mode"], checked["is_incomplete"]) == ("off", False)

    n1.serve("--single", "--restore", str(backup), "--require-access-control", *with_recovery)

    n1.logged("WARNING restored 1 keys", "access control is off")
    until(lambda: "ACCESS_REQUIRED" in warnings(n1, RECOVERY))
    assert "OK" not in {*codes(n1).values(), *codes(n1, admin).values()}
    until(lambda: kvraft(n1, "access", "on", token=RECOVERY)[0] == 0)
    assert code_of(n1, "get", admin) == "OK"


def test_a_node_that_requires_access_control_refuses_an_open_peer_port(machines):
    """The node refuses before it listens, so the test opens no port beyond loopback."""
    n1 = machines["n1"]
    n1.peer, advertised = n1.peer.replace("127.0.0.1", "0.0.0.0"), n1.peer

    n1.serve("--single", "--peer-advertise", advertised, "--require-access-control", "--insecure")

    assert n1.exit_status() == 1
    n1.logged("cannot start", "peer port", "--peer-tls-ca")
    assert not n1.data.exists()
