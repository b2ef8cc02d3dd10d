"""`kvraft import --from-etcd`, with a second store in memory in the place of etcd."""

import asyncio
import json
import subprocess
import sys
import threading
from contextlib import contextmanager
from dataclasses import replace

import grpc
import pytest
from command_line import kvraft
from scripted_node import LIGHT
from waiting import until

from kvraft.api.etcd.services import EtcdServices
from kvraft.api.services import Services
from kvraft.cli.data.from_etcd import connection, copying, reading, report
from kvraft.cli.data.from_etcd.access import Access, Login, etcd_access
from kvraft.cli.data.from_etcd.connection import Connection, Rejected, Unanswered
from kvraft.cli.data.from_etcd.options import EtcdOptions
from kvraft.core.limits import RequestLimits
from kvraft.etcd import kv_pb2, kv_pb2_grpc, lease_pb2, lease_pb2_grpc
from kvraft.frontends.grpc.server import Nghttp2Server
from kvraft.node.in_memory import MemoryNode
from kvraft_client import Client

LEASE = 0x694D77AA9E38260F
PATIENT = ("--timeout", "120")


class Store:
    def __init__(self, node, address, channel, client):
        self.node, self.address, self.client = node, address, client
        self.kv, self.leases = kv_pb2_grpc.KVStub(channel), lease_pb2_grpc.LeaseStub(channel)

    def put(self, values, lease=0):
        for key, value in values.items():
            self.kv.Put(kv_pb2.PutRequest(key=key, value=value, lease=lease))

    def delete(self, key):
        self.kv.DeleteRange(kv_pb2.DeleteRangeRequest(key=key))

    def grant(self, lease_id, ttl_s=600):
        self.leases.LeaseGrant(lease_pb2.LeaseGrantRequest(ID=lease_id, TTL=ttl_s))

    def revoke(self, lease_id):
        self.leases.LeaseRevoke(lease_pb2.LeaseRevokeRequest(ID=lease_id))

    def lease(self, lease_id):
        return self.leases.LeaseTimeToLive(lease_pb2.LeaseTimeToLiveRequest(ID=lease_id))

    def compact(self):
        self.kv.Compact(kv_pb2.CompactionRequest(revision=self.node.machine.revision))

    def entries(self):
        return self.kv.Range(kv_pb2.RangeRequest(key=b"\0", range_end=b"\0")).kvs

    def values(self):
        return {each.key: each.value for each in self.entries()}


@contextmanager
def running_store():
    async def serve():
        node = MemoryNode()
        server = Nghttp2Server(Services(node, limits=LIGHT, etcd=EtcdServices), "127.0.0.1:0")
        await server.start()
        started.append((node, server.address))
        await is_over.wait()
        await server.stop(0)
        node.environment.stop()

    started, is_over, loop = [], asyncio.Event(), asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_until_complete, args=(serve(),))
    thread.start()
    try:
        node, address = until(lambda: started)[0]
        with (
            grpc.insecure_channel(address, connection.CHANNEL_OPTIONS) as channel,
            Client(address, timeout=60) as client,
        ):
            yield Store(node, address, channel, client)
    finally:
        loop.call_soon_threadsafe(is_over.set)
        thread.join()
        loop.close()


@pytest.fixture
def source():
    with running_store() as store:
        yield store


@pytest.fixture
def target():
    with running_store() as store:
        yield store


@pytest.fixture
def run(source, target):
    return lambda *words: kvraft(
        "import", "--endpoints", target.address, "--from-etcd", source.address, *PATIENT, *words
    )


@pytest.fixture
def after_write(monkeypatch):
    """Copy one key per transaction, and call a function once, after the first transaction."""
    monkeypatch.setattr(copying, "OPERATIONS", 1)
    actions, txn = [], Connection.txn

    def observed(*given):
        response = txn(*given)
        while actions:
            actions.pop()()
        return response

    monkeypatch.setattr(Connection, "txn", observed)
    return actions.append


def raising(error):
    def fail():
        raise error

    return fail


ABC = {b"a": b"1", b"b": b"2", b"c": b"3"}


def test_a_closed_cluster_gets_the_credential(source, target, run, tmp_path):
    source.put(ABC)
    target.client.access.add_user("root", roles="admin")
    (token := tmp_path / "token").write_text(target.client.access.create_token("root").secret)
    with Client(target.address, token_file=token, timeout=60) as kv:
        kv.access.set_mode("on")

        assert run().exit_code == 1
        assert run("--token-file", str(token)).exit_code == 0
        assert {each.key: each.value for each in kv.list("")} == ABC


def test_an_import_replaces_a_token_that_kvraft_no_longer_accepts(target):
    target.client.access.add_user("root", roles="admin")
    token = target.client.access.create_token("root").secret
    with Client(target.address, token=token, timeout=60) as kv:
        kv.access.set_mode("on")

    def read(renewed):
        access = Access("kvraft", [target.address], token="ended", renew_token=lambda: renewed)
        with Connection(access, 60) as connection:
            return connection.lease_ids()

    assert read(token) == []
    with pytest.raises(Rejected, match="invalid auth token"):
        read("also-ended")


def test_all_keys_arrive_and_a_second_run_writes_nothing(run, source, target):
    limits = RequestLimits()
    values = {b"key/%03d" % number: b"%d" % number for number in range(150)}
    values |= {
        b"\0": b"",
        b"\xff\xff": b"\0\xff",
        b"l" * limits.key_bytes: bytes(limits.value_bytes),
    }
    source.put(values)

    done = run()

    assert (done.exit_code, target.values()) == (0, values)
    assert done.stdout == "loaded 153 keys; verified 153 keys against etcd's revision 154\n"
    assert f"etcd was at 154, and kvraft is at {target.node.machine.revision}." in done.stderr
    assert "WARNING" not in done.stderr
    revision = target.node.machine.revision
    assert run().stdout.startswith("loaded 0 keys, 153 already present; verified 153 keys")
    assert target.node.machine.revision == revision


def test_a_prefix_limits_both_stores(run, source, target):
    source.put({b"a": b"", b"a/1": b"1", b"a0": b""})
    target.put({b"b": b"2"})

    shown = json.loads(run("--prefix", "a/", "--delete-extra", "-o", "json").stdout)

    assert target.values() == {b"a/1": b"1", b"b": b"2"}
    assert (shown["loaded"], shown["verified"], shown["etcd_revision"]) == (1, True, 4)
    assert shown["etcd_changes"] == {"revision": 4, "written": 0, "deleted": 0}
    assert [reading.range_of(each).range_end for each in (b"a\xff", b"\xff")] == [b"b", b"\0"]


def test_a_dry_run_writes_no_key_and_no_lease(run, source, target):
    source.grant(LEASE)
    source.put(ABC, LEASE)

    assert run("--dry-run").stdout == "would load 3 keys; etcd has 3 keys at revision 4\n"
    assert (target.values(), target.lease(LEASE).TTL) == ({}, -1)


def test_keys_in_the_target_need_a_decision(run, source, target):
    source.put(ABC)
    before = {b"a": b"1", b"b": b"other", b"d": b"4", b"kvraft/once/job": b"record"}
    target.put(before)

    for words, advice in [(["--keep-extra"], "--overwrite"), (["--overwrite"], "--delete-extra")]:
        refused = run(*words)
        assert (refused.exit_code, target.values()) == (2, before)
        assert advice in refused.stderr
    shown = json.loads(run("-o", "json").stdout)
    assert (shown["different"], shown["extra"]) == ([{"key": "b"}], [{"key": "d"}])

    assert run("--skip-existing", "--keep-extra").exit_code == 0
    assert target.values() == ABC | before
    assert "1 deleted from kvraft (d)" in run("--overwrite", "--delete-extra").stdout
    assert target.values() == ABC | {b"kvraft/once/job": b"record"}


def test_an_empty_source_does_not_empty_the_target(run, target):
    target.put(ABC)

    refused = run("--delete-extra")

    assert (refused.exit_code, target.values()) == (1, ABC)
    assert "etcd has no keys to copy" in refused.stderr


def test_keys_under_the_prefix_of_kvraft_are_copied_with_a_note(run, source, target):
    source.put({b"kvraft/last/job": b"1"})

    assert "etcd has 1 key under kvraft/ (kvraft/last/job)" in run().stderr
    assert target.values() == source.values()


def test_a_store_is_not_imported_into_itself(source):
    other_name = source.address.replace("127.0.0.1", "http://localhost")
    refused = kvraft("import", "--endpoints", source.address, "--from-etcd", other_name, *PATIENT)

    assert refused.exit_code == 1
    assert "name the same cluster" in refused.stderr


def test_leases_keep_their_ids_and_ttls(run, source, target):
    source.grant(LEASE, 700)
    source.grant(LEASE + 1, 800)
    source.put({b"a": b"1"}, LEASE)
    target.put({b"a": b"1"})  # permanent, as after the import of a file

    assert run().exit_code == 2
    done = run("--overwrite")

    assert [each.lease for each in target.entries()] == [LEASE]
    assert [target.lease(each).grantedTTL for each in (LEASE, LEASE + 1)] == [700, 800]
    assert "the first expires in 700 s" in done.stderr
    assert run().exit_code == 0


def test_lock_queues_keep_their_order(run, source, target):
    queue = [b"lock/%x" % each for each in (LEASE + 2, LEASE, LEASE + 1)]
    for key in queue:
        source.grant(int(key[5:], 16))
        source.put({key: b""}, int(key[5:], 16))

    run()

    by_revision = {each.create_revision: each.key for each in target.entries()}
    assert [key for _, key in sorted(by_revision.items())] == queue


@pytest.mark.parametrize(("ttl_s", "keys"), [(601, {}), (600, {b"other": b""})])
def test_a_lease_id_of_another_holder_is_refused(run, source, target, ttl_s, keys):
    source.grant(7, 600)
    source.put(ABC, 7)
    target.grant(7, ttl_s)
    target.put(keys, 7)

    refused = run("--keep-extra")

    assert (refused.exit_code, target.values()) == (1, keys)
    assert "a different lease with the ID 7" in refused.stderr


def test_a_key_whose_lease_has_ended_is_left_out(run, source, target, monkeypatch):
    source.grant(LEASE)
    source.put({b"a": b"1"}, LEASE)
    source.put({b"b": b"2"})
    list_leases = Connection.lease_ids

    def after_expiry(etcd):
        source.revoke(LEASE)
        return list_leases(etcd)

    monkeypatch.setattr(Connection, "lease_ids", after_expiry)

    assert "1 left out because the lease has ended; verified 1 key" in run().stdout
    assert target.values() == {b"b": b"2"}


def test_a_key_with_a_ttl_of_its_own_is_not_made_permanent(run, source, target):
    source.client.put("a", "1", ttl=600)

    done = run()

    assert done.exit_code == 0, done.output
    (entry,) = target.entries()
    assert target.lease(entry.lease).grantedTTL == 600


def test_later_writes_are_reported_and_not_copied(run, source, target, after_write):
    source.put(ABC)
    after_write(lambda: (source.put({b"c": b"new", b"d": b"4"}), source.delete(b"b")))

    done = run()

    assert (done.exit_code, target.values()) == (0, ABC)
    warning = done.stderr.splitlines()[-1]
    assert "WARNING: etcd has changed since revision 4 (2 keys written, 1 deleted)" in warning
    assert "WARNING" not in run("--overwrite", "--delete-extra").stderr
    assert target.values() == source.values()


def test_a_compaction_matters_only_if_the_keys_have_changed(run, source, target, after_write):
    source.put({b"a/1": b"1", b"a/2": b"2", b"b/1": b"1", b"b/2": b"2"})
    after_write(lambda: (source.put({b"z": b""}), source.compact()))
    done = run("--prefix", "a/")
    assert (done.exit_code, len(target.values())) == (0, 2)
    assert "WARNING" not in done.stderr

    after_write(lambda: (source.delete(b"b/2"), source.compact()))
    stopped = run("--prefix", "b/")
    assert stopped.exit_code == 1
    assert "is not verified: etcd has compacted revision 6" in stopped.stderr


@pytest.mark.parametrize("key", [b"a", b"c"])
def test_the_verification_finds_a_write_to_the_target(run, source, target, after_write, key):
    source.put(ABC)
    after_write(lambda: target.put({key: b"other"}))

    stopped = run()

    assert (stopped.exit_code, stopped.stdout, target.values()[key]) == (1, "", b"other")
    assert f"found a difference in 1 key ({key.decode()})" in stopped.stderr


@pytest.mark.parametrize(("error", "status"), [(KeyboardInterrupt(), 130), (Unanswered("..."), 3)])
def test_an_interrupted_import_is_finished_later(run, source, target, after_write, error, status):
    source.grant(LEASE)
    source.put(ABC, LEASE)
    after_write(raising(error))

    stopped = run()

    assert (stopped.exit_code, len(target.values())) == (status, 1)
    assert "run the command again" in stopped.stderr
    assert run().stdout.startswith("loaded 2 keys, 1 already present; verified 3 keys")


def test_limits_are_checked_before_the_first_write(run, source, target):
    for lease_id in (1, 2):
        source.grant(lease_id)
    source.put({b"a": bytes(1 << 19), b"b": bytes(1 << 19), b"guarded/c": b""})
    target.client.set_limits({"state_bytes": 1 << 20, "leases": 1})
    target.client.guard("guarded/", lock="jobs")

    refused = run()

    assert (refused.exit_code, target.values(), target.lease(1).TTL) == (1, {}, -1)
    for reason in ("limits set state_bytes=", "needs 2 more leases", "guards 1 key with a lock"):
        assert reason in refused.stderr


def test_a_fence_opens_a_guarded_prefix(run, source, target):
    source.put(ABC)
    target.client.guard("a", lock="jobs, all")
    with target.client.lock("jobs, all", ttl=600) as held:
        assert run("--fence", f"jobs, all={held.token + 1}").exit_code == 1
        assert target.values() == {}
        assert run("--fence", f"jobs, all={held.token}").exit_code == 0
    assert target.values() == ABC


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        (
            {"counters": {"memory_limit_bytes": 1 << 20, "memory_needed_bytes": 1}},
            "2 MiB of memory",
        ),
        ({"disk_free_bytes": 257 << 20}, "259 MiB of free disk space"),
        ({"command_version": 4}, "needs cluster version 5"),
    ],
)
def test_a_node_that_cannot_take_the_keys(run, source, target, monkeypatch, fields, reason):
    source.put({b"a": bytes(1 << 20)})
    statuses = [replace(each, **fields) for each in target.client.status(timeout=60)]
    monkeypatch.setattr(Client, "status", lambda *_, **__: statuses)

    refused = run()

    assert (refused.exit_code, target.values()) == (1, {})
    assert reason in refused.stderr


def test_pages_shrink_when_large_values_follow_small_ones(run, source, target, monkeypatch):
    values = {b"a%02d" % number: b"" for number in range(20)}
    source.put(values | {b"b%02d" % number: bytes(10_000) for number in range(20)})
    small = [("grpc.max_receive_message_length", 50_000)]
    monkeypatch.setattr(connection, "CHANNEL_OPTIONS", small)

    assert (run().exit_code, target.values()) == (0, source.values())


def test_progress_is_printed_without_a_terminal(run, source, monkeypatch):
    source.put({b"a": b""})
    monkeypatch.setattr(report, "LINE_S", 0)

    lines = run().stderr.splitlines()[:3]

    assert lines == [f"kvraft: {each}: 1 of 1 key" for each in ("checking", "copying", "verifying")]


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ([], "either FILE or --from-etcd"),
        (["file", "--from-etcd", "h:1"], "either FILE or --from-etcd"),
        (["file", "--prefix", "a/"], "need --from-etcd"),
        (["--from-etcd", "h:1", "--keep-extra", "--delete-extra"], "not both"),
        (["--from-etcd", ""], "no endpoint"),
        (["--from-etcd", "http://h:1,https://h:2"], "either http:// or https://"),
        (["--from-etcd", "http://h:1", "--etcd-ca", "ca"], "need https://"),
        (["--from-etcd", "http://root:secret@h:1"], "takes no credentials"),
        (["--from-etcd", "h:1", "--etcd-user", "root:secret"], "takes only a name"),
        (["--from-etcd", "h:1", "--etcd-user", "root"], "needs a password"),
    ],
)
def test_mistakes_in_the_options(words, reason):
    refused = kvraft("import", *words, ETCDCTL_PASSWORD="")

    assert refused.exit_code == 1
    assert reason in refused.stderr
    assert "secret" not in refused.stderr


def test_the_password_comes_from_a_file_or_from_the_environment(tmp_path, monkeypatch):
    (tmp_path / "password").write_text("from a file\n")
    monkeypatch.setenv("ETCDCTL_USER", "root:a:b")
    monkeypatch.setenv("ETCDCTL_PASSWORD", "c")

    def login(user=None, file=None):
        return etcd_access(EtcdOptions("http://h:1", None, None, None, user, file)).login

    assert (login(), login("u")) == (Login("root", "a:b"), Login("u", "c"))
    assert login("u", str(tmp_path / "password")) == Login("u", "from a file")
    (tmp_path / "password").write_bytes("from PowerShell \r\n".encode("utf-16"))
    assert login("u", str(tmp_path / "password")) == Login("u", "from PowerShell ")


def test_other_uses_of_the_command_do_not_load_the_etcd_api():
    code = "import sys, kvraft.cli.data.importing; sys.exit('kvraft.etcd' in sys.modules)"

    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
