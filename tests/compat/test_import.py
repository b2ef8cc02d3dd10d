"""`kvraft import --from-etcd` with real etcd: failovers, compaction, limits, TLS and users."""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest

from kvraft.etcd import kv_pb2
from kvraft.migration import copying
from kvraft.migration.access import Access
from kvraft.migration.connection import Connection
from kvraft.migration.journal import JOURNALS
from kvraft.migration.reading import count_of, paged, range_of
from kvraft_client import Client
from tests.compat.programs import LIMIT_S, endpoints_of, environment
from tests.harness import tools
from tests.harness.cluster import Cluster, Tls
from tests.support.net.certificate_files import certificates
from tests.support.processes.command_line import kvraft

LEASE = 0x694D77AA9E38260F
PATIENT = ("--timeout", "60")


@pytest.fixture
def connect():
    with ExitStack() as stack:
        yield lambda cluster: stack.enter_context(
            Connection(Access("the store", endpoints_of(cluster)), LIMIT_S)
        )


@pytest.fixture
def control(etcdctl):
    def run(endpoints, *words, **variables):
        command = [etcdctl, "--command-timeout=60s", f"--endpoints={endpoints}", *words]
        return subprocess.check_output(command, env=environment(**variables), text=True)

    return run


@pytest.fixture
def after_write(monkeypatch):
    """Return a list of functions, of which one is called after each transaction of the import."""
    actions, plain_copy, write = [], copying.Copier.copy, Connection.import_keys

    def observed(*given):
        response = write(*given)
        if actions:
            actions.pop(0)()
        return response

    def copy(*given):
        with monkeypatch.context() as patch:
            patch.setattr(Connection, "import_keys", observed)
            plain_copy(*given)

    monkeypatch.setattr(copying.Copier, "copy", copy)
    yield actions
    assert actions == []


def put(store, values, lease=0):
    items = list(values.items())
    step = max(min(128, (1 << 20) // max(len(key) + len(value) for key, value in items)), 1)
    for start in range(0, len(items), step):
        request = kv_pb2.TxnRequest()
        for key, value in items[start : start + step]:
            request.success.add(request_put=kv_pb2.PutRequest(key=key, value=value, lease=lease))
        store.txn(request, ())


def contents(store):
    entries = paged(store.range, range_of(b""))
    return {it.key: (it.value, it.lease) for it in entries if not it.key.startswith(JOURNALS)}


def numbered(count, size=100, prefix=b"/registry/"):
    return {b"%s%06d" % (prefix, number): os.urandom(size) for number in range(count)}


def words_of(source, target):
    return ["import", "--from-etcd", source.endpoints, "--endpoints", target.endpoints, *PATIENT]


def test_failovers_of_both_stores_and_a_compaction(start_cluster, connect, control, after_write):
    source, target = start_cluster("etcd"), start_cluster("kvraft")
    etcd = connect(source)
    etcd.grant(LEASE, 600)
    put(etcd, numbered(3_000))
    put(etcd, numbered(300, prefix=b"/registry/events/"), LEASE)
    expected = contents(etcd)
    leaders = source.leader(), target.leader()  # the import starts at the leaders, and loses them
    words = words_of(source, target)
    for position, leader in zip((2, 4), leaders, strict=True):
        words[position] = f"{leader.endpoint},{words[position]}"

    def compact():
        written = json.loads(control(source.endpoints, "put", "elsewhere", "", "-w", "json"))
        control(source.endpoints, "compact", str(written["header"]["revision"]))

    after_write += [compact, *(leader.kill for leader in leaders)]
    done = kvraft(*words, "--prefix", "/registry/", "-o", "json")

    assert done.exit_code == 0, done.output
    shown = json.loads(done.stdout)
    assert (shown["loaded"], shown["leases"], shown["verified"]) == (3_300, 1, True)
    assert "WARNING" not in done.stderr
    assert contents(connect(target)) == expected


def test_writes_during_the_import_and_a_second_run(start_cluster, connect, control, after_write):
    source, target = start_cluster("etcd", 1), start_cluster("kvraft", 1)
    etcd, copy = connect(source), connect(target)
    put(etcd, numbered(1_000))
    expected = contents(etcd)
    after_write.append(lambda: control(source.endpoints, "put", "/registry/000999", "new"))
    after_write.append(lambda: control(source.endpoints, "del", "--prefix", "/registry/00090"))

    done = kvraft(*words_of(source, target))

    assert (done.exit_code, contents(copy)) == (0, expected)
    assert "(1 key written, 10 deleted), and kvraft LACKS THESE CHANGES" in done.stderr
    assert kvraft(*words_of(source, target)).stdout.startswith("loaded 1 key, 989 already present")
    assert contents(copy) == contents(etcd)
    resumed = ("watch", "a", f"--rev={count_of(etcd, b'')[0] + 1}")
    with pytest.raises(subprocess.CalledProcessError) as ended:
        control(target.endpoints, *resumed, "-w", "json")
    assert json.loads(ended.value.output)["CompactRevision"] > 0
    swapped = kvraft("import", "--from-etcd", target.endpoints, "--endpoints", source.endpoints)
    assert (swapped.exit_code, "names an etcd cluster" in swapped.stderr) == (1, True)


def test_a_short_lease_outlives_the_import(start_cluster, connect, after_write):
    source, target = start_cluster("etcd", 1), start_cluster("kvraft", 1)
    etcd, copy, ttl_s = connect(source), connect(target), 8
    put(etcd, {b"config": b"1"})
    etcd.grant(LEASE, ttl_s)
    put(etcd, {b"leader": b"node1"}, LEASE)
    after_write.append(lambda: time.sleep(ttl_s + 1))  # a copy that takes longer than the TTL

    done = kvraft(*words_of(source, target))

    assert done.exit_code == 0, done.output
    assert (copy.keep_alive([LEASE]), copy.lease(LEASE).grantedTTL) == (set(), ttl_s)
    assert contents(copy)[b"leader"] == (b"node1", LEASE)
    assert copy.lease(LEASE, keys=True).keys == [b"leader"]


@pytest.mark.long
def test_an_import_and_an_export_that_are_killed_are_finished_later(start_cluster, connect):
    clusters = [start_cluster(each, 1) for each in ("etcd", "kvraft", "etcd")]
    first, middle, last = map(connect, clusters)
    put(first, numbered(6_000, size=1_000))
    queue = [LEASE + 2, LEASE, LEASE + 1]
    for lease_id in queue:
        first.grant(lease_id, 600)
        put(first, {b"lock/%x" % lease_id: b""}, lease_id)
    importing = words_of(*clusters[:2])
    exporting = ["export", "--to-etcd", clusters[2].endpoints, *importing[3:]]

    for words, target in ((importing, middle), (exporting, last)):
        command, statuses = [sys.executable, "-m", "kvraft", *words], []
        for keys in (1, 2_000, 4_000, 6_001):
            with subprocess.Popen(command, env=environment()) as process:
                while count_of(target, b"")[1] < keys:
                    assert process.poll() in (None, 0)
                process.kill()
            statuses.append(process.returncode)
        done = kvraft(*words, "-o", "json")

        assert -signal.SIGKILL in statuses
        assert (done.exit_code, json.loads(done.stdout)["verified"]) == (0, True)
        assert contents(target) == contents(first)
        waiters = paged(target.range, range_of(b"lock/"))
        assert [it.lease for it in sorted(waiters, key=lambda it: it.create_revision)] == queue
    assert count_of(last, JOURNALS)[1] == 0


def test_etcdutl_raises_the_revision_by_the_printed_number(
    start_cluster, connect, control, tmp_path
):
    source, target = start_cluster("kvraft", 1), start_cluster("etcd", 1)
    put(connect(source), numbered(300))
    with Client(source[0].endpoint, timeout=LIMIT_S) as kv:
        last = kv.raise_revision(5_000)
    words = ["export", "--endpoints", source.endpoints, "--to-etcd", target.endpoints, *PATIENT]
    flags = kvraft(*words).stdout.splitlines()[-1].partition(": ")[2].split()

    control(target.endpoints, "snapshot", "save", str(tmp_path / "db"))
    (node,) = target
    node.kill()
    shutil.rmtree(node.data)
    flags += [f"--data-dir={node.data}", f"--initial-advertise-peer-urls=http://{node.peer}"]
    flags += [f"--name={node.name}", f"--initial-cluster={node.name}=http://{node.peer}"]
    subprocess.run([tools.etcdutl(), "snapshot", "restore", tmp_path / "db", *flags], check=True)
    target.start()

    assert contents(connect(target)) == contents(connect(source))
    assert count_of(connect(target), b"")[0] > last
    again = json.loads(kvraft(*words, "-o", "json").stdout)
    assert (again["loaded"], again["verified"], again["bump_revision"]) == (0, True, None)


def test_data_beyond_the_limits_is_refused_before_any_write(start_cluster, connect, control):
    source = start_cluster("etcd", 1, ["--max-request-bytes=3000000"])
    target = start_cluster("kvraft", 1)
    etcd = connect(source)
    put(etcd, {b"a": b"", b"k" * 3_000: b"", b"large": bytes(2 << 20)})
    etcd.grant(LEASE, 600)
    put(etcd, numbered(10_001, size=0), LEASE)

    refused = kvraft(*words_of(source, target))

    assert (refused.exit_code, contents(connect(target))) == (1, {})
    for fact in ("a name of more than 2048", "a value of more than 1572864"):
        assert fact in refused.stderr

    control(source.endpoints, "del", "k", "m")
    assert kvraft(*words_of(source, target)).exit_code == 0
    assert contents(connect(target)) == contents(etcd)


@pytest.mark.long
def test_large_values_after_small_ones_need_little_memory(start_cluster, connect):
    source, target = start_cluster("etcd", 1), start_cluster("kvraft", 1)
    put(connect(source), numbered(1_000, prefix=b"a/"))
    put(connect(source), dict.fromkeys(numbered(160, prefix=b"b/"), os.urandom(1_500_000)))
    code = (
        "import atexit, kvraft.cli.main as cli;"
        "atexit.register(lambda: print(open('/proc/self/status').read())); cli.main()"
    )
    command = [sys.executable, "-c", code, *words_of(source, target)]

    printed = subprocess.check_output(command, env=environment(), text=True)

    assert printed.startswith("loaded 1160 keys; verified 1160 keys")
    peak_mib = int(printed.partition("VmHWM:")[2].split()[0]) >> 10
    assert peak_mib < 200, "the values have 229 MiB"


def test_tls_and_a_user(start_cluster, connect, control, after_write, tmp_path):
    files, target = certificates(tmp_path), start_cluster("kvraft", 1)
    tls = {"ETCDCTL_CACERT": files["ca"], "ETCDCTL_CERT": files["cert"]}
    tls["ETCDCTL_KEY"] = files["key"]
    (tmp_path / "password").write_text("secret\n")
    with Cluster(tmp_path, 1, etcd=tools.etcd(), tls=Tls(**files)) as source:
        url = f"https://{source.start('--bcrypt-cost=4').endpoints}"

        def as_root(line):
            return control(url, "--dial-timeout=60s", *line.split(), ETCDCTL_USER="root:r", **tls)

        lease = as_root("lease grant 600").split()[1]
        for line in (
            *(f"put app/a 1 --lease {lease}", "put other 2", "user add root:r"),
            *("user add mover:secret", "role add reader", "user grant-role mover reader"),
            *("role grant-permission reader --prefix read app/", "auth enable"),
        ):
            as_root(line)
        words = ["import", "--from-etcd", url, "--endpoints", target[0].endpoint]
        user = [*words, *PATIENT, "--etcd-user", "mover"]
        for refused, reason in (
            (kvraft(*words, "--timeout", "1"), "check the addresses and the TLS options"),
            (kvraft(*words, *PATIENT, **tls), "; log in "),
            (kvraft(*user, ETCDCTL_PASSWORD="wrong", **tls), "invalid user ID or password"),
            (kvraft(*user, ETCDCTL_PASSWORD="secret", **tls), "permission denied"),
        ):
            assert (refused.exit_code, reason in refused.stderr) == (1, True), refused.output

        # Turning authentication off and on again invalidates the token of the import.
        after_write.append(lambda: (as_root("auth disable"), as_root("auth enable")))
        options = [word for name, path in files.items() for word in (f"--etcd-{name}", path)]
        options += ["--etcd-password-file", str(tmp_path / "password"), "--prefix", "app/"]
        refused = kvraft(*user, *options)
        assert (refused.exit_code, contents(connect(target))) == (2, {}), refused.output
        words.append("--allow-open")
        done = kvraft(*user, *options, "--allow-open")
        assert "roles and users were not copied" in done.stderr, done.output
        as_administrator = kvraft(*words, *PATIENT, "-o", "json", ETCDCTL_USER="root:r", **tls)

    assert done.exit_code == 0, done.output
    assert contents(connect(target)) == {b"app/a": (b"1", int(lease, 16)), b"other": (b"2", 0)}
    shown = json.loads(as_administrator.stdout)
    assert (shown["loaded"], shown["users"]) == (2, ["mover", "root"])
    assert (shown["roles"], shown["account_problems"]) == (["reader", "root"], [])
