"""A closed cluster is upgraded under its release's client, the current client and clientv3.

The nodes are upgraded under a hold, rolled back to the release, and upgraded again.
"""

import sys
import time
from itertools import pairwise, product
from pathlib import Path

import pytest

from kvraft.core.format.versions import NEWEST_VERSION
from tests.compat.access import Access, issue_certificates, tls_options
from tests.compat.programs import LIMIT_S
from tests.compat.workloads import Workload, check_watches, check_writes, running
from tests.harness import tools
from tests.harness.cluster import Cluster, Node, Tls
from tests.harness.paths import ROOT
from tests.harness.releases import BEFORE_SWITCH, LAST_RELEASE, environment_of, folder_of
from tests.harness.tiers import long_cases
from tests.harness.waiting import until
from tests.support.net.certificate_files import certificates
from tests.support.processes.command_line import kvraft
from tests.support.processes.upgrades import VERSIONS, in_use, install

TTL_S = 10
"""The TTL of the clients' leases and locks."""
HELD = ("lease kept", "lock kept", "contender waited", "contender acquired")
GO_USER = [
    "user add go --no-password",
    "role add go",
    *(
        f"role grant-permission go --prefix readwrite {prefix}/"
        for prefix in ("watched", "mutex", "election", "held")
    ),
    "user grant-role go go",
]


def root_of(cluster: Cluster) -> dict[str, Path]:
    """Return the options of the administrator's client."""
    folder = cluster.folder
    return {"ca": folder / "ca.pem", "cert": folder / "root.pem", "key": folder / "root.key"}


@pytest.fixture(params=[*long_cases(["0.9"]), "1.0", LAST_RELEASE])
def cluster(request, tmp_path):
    """A release with TLS on both ports, and with the users `root`, `go` and `python`."""
    issue_certificates(tmp_path, "root", "go", "python")
    tls = Tls(tmp_path / "ca.pem", tmp_path / "server.pem", tmp_path / "server.key")
    peer_tls = [f"--peer-tls-{part}={file}" for part, file in certificates(tmp_path).items()]
    with Cluster(tmp_path, release=request.param, options=peer_tls, tls=tls) as cluster:
        cluster.start()
        until(lambda: versions(cluster) == {VERSIONS[request.param]})
        Access(GO_USER, tmp_path).close(cluster)
        with cluster.client(**root_of(cluster)) as kv:
            kv.access.set_role("python", "read,write,lock python/")
            kv.access.add_user("python", roles="python", certificate_names=["python"])
        yield cluster


def versions(cluster: Cluster) -> set[int]:
    return {in_use(node, **root_of(cluster)) for node in cluster}


def upgrade(cluster: Cluster, *workloads: Workload) -> list[float]:
    """Follow "Rolling upgrade" in docs/upgrading.md, with a burst of writes at each step.

    Return the times at which the steps began.
    """
    began, switches = [], cluster.release in BEFORE_SWITCH

    def run(line: str, endpoints: str = cluster.endpoints, status: int = 0) -> None:
        files = (f"--{name}={file}" for name, file in root_of(cluster).items())
        connection = (f"--endpoints={endpoints}", f"--timeout={LIMIT_S}", *files)
        done = kvraft(*line.split(), *connection, folder=cluster.folder)
        assert done.exit_code == status, done.output

    def begin_step() -> None:
        began.append(time.time())
        for workload in workloads:
            workload.burst()

    def restart(node: Node, release: str | None) -> None:
        run(f"status --wait {LIMIT_S}")
        begin_step()
        install(release, node)
        run("get any-key", node.endpoint, status=2)

    run("snapshot save backup.kvraft")
    first = cluster.leader()  # the other two nodes restart as followers
    for node in (first, *(each for each in cluster if each is not first)):
        restart(node, None)
        if node is first and switches:
            run(f"transfer {node.name}")
            run("upgrade hold")
    for release, node in product((cluster.release, None), cluster):
        restart(node, release)
    assert versions(cluster) == {VERSIONS[cluster.release]}
    begin_step()
    if switches:
        run("upgrade go")
    until(lambda: versions(cluster) == {NEWEST_VERSION}, what="the switch")
    run("upgrade --check")
    begin_step()
    return began


def check(name: str, report: dict, times: list[float]) -> None:
    """Check a workload's report, which must have acknowledged writes between any two `times`."""
    calls = report["calls"]
    writes = [call for call in calls if call["revision"]]
    print(
        f"\n{name}: {len(writes)} acknowledged writes, {len(report['watches'][0])} events,"
        f" {sum(bool(call['error']) for call in calls)} failed calls,"
        f" longest write {max(call['end'] - call['start'] for call in writes):.2f} s"
    )
    check_writes(calls, check_watches(report))
    assert report["held"] == dict.fromkeys(HELD, True)
    for start, end in pairwise(times):
        assert any(start < call["end"] < end for call in writes)


def test_no_write_lease_lock_or_event_is_lost(cluster):
    def arguments(user: str) -> list[str]:
        files = tls_options(cluster.folder, user, "--ca --cert --key")
        return [*files, f"--hold={TTL_S}", cluster.endpoints]

    def python(release: str | None, prefix: str):
        script = Path(__file__).with_name("python_workload.py")
        path = environment_of(release)["PYTHONPATH"]
        command = sys.executable, script, *arguments("python")
        return running(*command, PYTHONPATH=path, KEY_PREFIX=f"python/{prefix}/")

    with (
        # The Go program gets two clients, so that its other locks are contended too.
        running(tools.etcd_client("failover"), *arguments("go"), cluster.endpoints) as go,
        python(cluster.release, "released") as released,
        python(None, "current") as current,
        cluster.client(**root_of(cluster)) as kv,
    ):
        times = upgrade(cluster, go, released, current)
        # Once this key has expired, so has every lease that was not renewed since the switch.
        kv.put("unrenewed", "", ttl=TTL_S)
        with kv.watch("unrenewed") as watch:
            assert watch.next(LIMIT_S).cause == "expired"
        times.append(time.time())
        of_go, of_released, of_current = go.finish(), released.finish(), current.finish()
        assert kv.state_hash().is_equal

    assert Path(of_released["client"]).is_relative_to(folder_of(cluster.release))
    assert Path(of_current["client"]).is_relative_to(ROOT / "client")
    check("released Python client", of_released, times)
    check("current Python client", of_current, times)
    check("clientv3", of_go, times)
    assert of_go["overlaps"] == []
