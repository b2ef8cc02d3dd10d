"""A closed cluster with TLS suffers faults under writes, and then loses all its disks."""

import json
import shutil
import signal
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from random import Random

import grpc
import pytest

from kvraft.datadir.backup_keys import keys_in_backup
from kvraft.etcd import kv_pb2 as etcd
from kvraft.etcd.kv_pb2_grpc import KVStub
from kvraft_client import KvraftError, Unauthenticated
from kvraft_client import operations as op
from tests.harness.cluster import Cluster, Tls
from tests.harness.relay import Cut, Relay
from tests.harness.waiting import LIMIT_S, until
from tests.support.net.certificate_files import certificates
from tests.support.processes.archiver import ArchiverProcess
from tests.support.processes.closable import wait_until_closable
from tests.support.processes.command_line import kvraft
from tests.support.processes.registration import until_addresses_recorded

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

SLOTS = 7
MOST_LOST_S = 1.0


class Writer(threading.Thread):
    """Makes numbered writes below its own prefix, and records the times of each."""

    def __init__(self, prefix, stop):
        super().__init__()
        self.prefix, self._stop_event = prefix, stop
        self.sent, self.acknowledged = [], []

    def run(self):
        while not self._stop_event.wait(0.01):
            self.sent.append(time.time())
            while not self.attempt(len(self.sent)):
                if self._stop_event.wait(0.05):
                    return
            self.acknowledged.append(time.time())

    def changes(self, number):
        """Return the two keys that a write sets to its number, and the key that it deletes."""
        slots = (f"{self.prefix}{(number + shift) % SLOTS}" for shift in (0, 3))
        return f"{self.prefix}count", *slots

    def count_in(self, keys):
        """Return the number of writes in a state, which must be exactly their result."""
        count, expected = int(keys.get(f"{self.prefix}count", 0)), {}
        for number in range(1, count + 1):
            *written, deleted = self.changes(number)
            expected |= dict.fromkeys(written, str(number))
            expected.pop(deleted, None)
        assert {key: it for key, it in keys.items() if key.startswith(self.prefix)} == expected
        return count


class NativeWriter(Writer):
    def __init__(self, prefix, stop, kv):
        super().__init__(prefix, stop)
        self._kv = kv

    def attempt(self, number):
        *written, deleted = self.changes(number)
        operations = [*(op.put(key, str(number)) for key in written), op.delete(deleted)]
        with suppress(KvraftError):
            return self._kv.txn(
                then=operations, idempotency_key=f"{self.prefix}{number}", timeout=2
            )
        return False


class EtcdWriter(Writer):
    """Its transactions also read an old revision, which only a base with the history has."""

    def __init__(self, prefix, stop, stubs, token, old_revision):
        super().__init__(prefix, stop)
        self._stubs, self._token, self._old_revision = stubs, token, old_revision

    def attempt(self, number):
        *written, deleted = (key.encode() for key in self.changes(number))
        request = etcd.TxnRequest()
        request.compare.add(key=written[0], target="VERSION", version=number - 1)
        request.success.add(request_range={"key": deleted, "revision": self._old_revision})
        for key in written:
            request.success.add(request_put={"key": key, "value": b"%d" % number})
        request.success.add(request_delete_range={"key": deleted})
        with suppress(grpc.RpcError):  # after a false comparison, an earlier attempt has succeeded
            return self._stubs[0].Txn(request, timeout=1, metadata=[("token", self._token)])
        self._stubs.append(self._stubs.pop(0))
        return False


class Site:
    """The closed cluster with its archiver and its writers."""

    def __init__(self, folder, stack):
        self.tls, self.stop = certificates(folder), threading.Event()
        (folder / "peers").mkdir()
        peers = [f"--peer-tls-{it}={file}" for it, file in certificates(folder / "peers").items()]
        cluster = Cluster(folder, tls=Tls(**self.tls), options=peers)
        self.cluster, self.relays = stack.enter_context(cluster), {}
        for node in cluster:
            self.relays[node] = stack.enter_context(Relay(node.peer))
            node.relay = self.relays[node].endpoint
        cluster.start()
        self.token = self._close(folder / "token")
        self.kv = stack.enter_context(cluster.client(token=self.token, **self.tls))
        options = [f"--{name}={file}" for name, file in self.tls.items()]
        archiver = ArchiverProcess(cluster, *options, f"--token-file={folder}/token")
        ca, cert, key = (Path(each).read_bytes() for each in self.tls.values())
        credentials = grpc.ssl_channel_credentials(ca, key, cert)
        channels = (grpc.secure_channel(node.endpoint, credentials) for node in cluster)
        stubs = [KVStub(stack.enter_context(channel)) for channel in channels]
        self.archiver = stack.enter_context(archiver)
        self.writers = [
            NativeWriter("native/a/", self.stop, self.kv),
            NativeWriter("native/b/", self.stop, self.kv),
            EtcdWriter("etcd/", self.stop, stubs, self.token, self._old_revision),
        ]
        archiver.catch_up()
        for writer in self.writers:
            writer.start()
            stack.callback(writer.join)
        stack.callback(self.stop.set)

    def _close(self, token_file):
        wait_until_closable(self.cluster.endpoints, **self.tls)
        with self.cluster.client(**self.tls) as kv:
            self._old_revision = kv.put("old", "1").mod_revision
            kv.delete("old")
            kv.access.set_role("backup", "backup")
            kv.access.add_user("archiver", roles="backup")
            kv.access.add_user("alice", roles="admin")
            token_file.write_text(kv.access.create_token("archiver").secret)
            token = kv.access.create_token("alice").secret
        with self.cluster.client(token=token, **self.tls) as kv:
            kv.access.set_mode("on")
        return token

    def go_on(self, count=10):
        """Wait for more writes of every writer."""
        for writer, before in [(it, len(it.acknowledged)) for it in self.writers]:
            until(lambda it=writer, before=before: len(it.acknowledged) >= before + count)

    def kill_leader(self):
        self.cluster.leader().kill()
        self.go_on()
        self.cluster.start()

    def kill_archiver(self):
        self.archiver.kill()
        self.go_on()
        self.archiver.start()

    def freeze_leader(self):
        (leader := self.cluster.leader()).pause()
        self.go_on()
        self.archiver.catch_up()
        leader.resume()

    def partition_leader(self):
        """The leader receives nothing from its peers."""
        (relay := self.relays[self.cluster.leader()]).cut(Cut.RESET)
        self.go_on()
        self.archiver.catch_up()
        relay.cut(None)
        self.cluster.wait_ready()

    def replace_leader(self):
        until_addresses_recorded(self.kv)
        old, new = self.cluster.leader(), self.cluster.add("n4")
        self.kv.replace_member(old.name, new.name, new.peer)
        new.join(next(node for node in self.cluster.running if node is not old))
        old.exit_status()
        self.cluster.wait_ready([new])


def restored_keys(site, *options):
    file = site.cluster.folder / "backup"
    done = kvraft("archive", "restore", site.archiver.directory, file, "-o", "json", *options)
    assert done.exit_code == 0, done.output
    with file.open("rb") as opened:
        entries = keys_in_backup(opened, b"").entries
    return {it.key.decode(): it.value.decode() for it in entries}, json.loads(done.stdout)


SHORT = ("kill_leader", "kill_archiver")
WHOLE = (*(*SHORT, "freeze_leader", "partition_leader") * 2, "replace_leader", "kill_archiver")


@pytest.mark.parametrize(
    ("faults", "restores"),
    [
        pytest.param(SHORT, 10, id="short"),
        pytest.param(
            WHOLE, 50, id="whole", marks=[pytest.mark.tier("release"), pytest.mark.exclusive]
        ),
    ],
)
def test_the_archive_restores_every_time_after_the_loss_of_all_disks(tmp_path, faults, restores):
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        cluster, kv, began_ms = site.cluster, site.kv, int(time.time() * 1000) + 1
        revoked = kv.access.create_token("alice")
        for fault in faults:
            site.go_on()
            getattr(site, fault)()
        kv.access.revoke_token(revoked.id)
        with kv.lock("job") as lock:
            old_token = lock.token
        site.archiver.catch_up()
        site.go_on(100 if faults is WHOLE else 10)
        old_revision = kv.put("last", "1").mod_revision

        site.archiver.process.send_signal(signal.SIGKILL)
        lost_at = time.time()
        cluster.kill()
        site.stop.set()
        for writer in site.writers:
            writer.join()
        for node in cluster:
            shutil.rmtree(node.data)

        assert kvraft("archive", "check", site.archiver.directory).exit_code == 0
        keys, newest = restored_keys(site)
        lost = [at for it in site.writers for at in it.acknowledged[it.count_in(keys) :]]
        lost_s = lost_at - min([*lost, lost_at])
        print(f"lost {len(lost)} writes of the last {lost_s:.3f} s")  # noqa: T201 - the figure
        assert faults is SHORT or lost_s <= MOST_LOST_S

        new = cluster.add("new")
        new.start("--restore", str(tmp_path / "backup"), peers=[new])
        cluster.wait_ready([new])
        with (
            new.client(token=site.token, **site.tls) as after,
            after.lock("job", wait=LIMIT_S) as lock,
        ):
            assert lock.token > old_token
            assert after.put("last", "2").mod_revision > old_revision
        with new.client(token=revoked.secret, **site.tls) as thief, pytest.raises(Unauthenticated):
            thief.get("last")

        for unix_ms in Random(0).choices(range(began_ms, newest["unix_ms"]), k=restores):
            keys, _ = restored_keys(site, "--at", f"@{unix_ms / 1000:.3f}")
            for writer in site.writers:
                least = sum(at * 1000 < unix_ms for at in writer.acknowledged)
                most = sum(at * 1000 < unix_ms + 1 for at in writer.sent)
                assert least <= writer.count_in(keys) <= most, (writer.prefix, unix_ms)
