"""The real Prometheus scrapes three real nodes, and raises the alarm when one dies."""

import json
import os
import re
import shutil
import ssl
import subprocess
import time
import urllib.request
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from urllib.error import HTTPError

import grpc
import pytest
import trustme
import yaml

from kvraft.frontends.http.metrics import METRICS, PREFIX
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS, DEFRAGMENT
from kvraft_chaos.machine import free_ports
from kvraft_client import Client
from tests.harness.cluster import Cluster, Node
from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.harness.waiting import LIMIT_S, until
from tests.support.manual.guide import Page, Shell

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

MANUAL = (ROOT / "docs/monitoring.md").read_text()

needs_prometheus = pytest.mark.skipif(
    not (shutil.which("prometheus") and shutil.which("promtool")),
    reason="Prometheus is missing (Debian: apt install prometheus)",
)


@pytest.fixture(scope="module")
def observed(tmp_path_factory):
    """Three running nodes that serve HTTP, and have made a write."""
    with Cluster(
        tmp_path_factory.mktemp("nodes"), http=True, options=["--rejoin=false"]
    ) as cluster:
        with cluster.start().client() as client:
            client.put("a", b"1")
        yield cluster


def fetch(address: str, path: str) -> str:
    with urllib.request.urlopen(f"http://{address}{path}", timeout=LIMIT_S) as answer:
        return answer.read().decode()


def sample_of(node: Node, name: str) -> float:
    (value,) = re.findall(rf"^kvraft_{name} (\S+)$", fetch(node.http, "/metrics"), re.MULTILINE)
    return float(value)


def hasty_rules() -> str:
    """Return the alerts of the node's state, with seconds in place of minutes."""
    text = (ROOT / "monitoring/alerts.yml").read_text()
    hasty, count = re.subn(r"for: \d+[mh]$", "for: 1s", text, flags=re.MULTILINE)
    assert count > 10
    return hasty


def configuration(nodes: Iterable[Node], *, has_tls: bool) -> str:
    """Return what the manual shows, for these nodes and in a hurry."""
    (text,) = re.findall(r"^```yaml\n(rule_files.*?)^```", MANUAL, re.MULTILINE | re.DOTALL)
    shown = yaml.safe_load(text if has_tls else re.sub(r".*omit these two lines\n.*\n", "", text))
    (job,) = shown["scrape_configs"]
    assert job["static_configs"] == [{"targets": [f"10.0.0.{it}:4381" for it in "123"]}]
    job["static_configs"] = [{"targets": [node.http for node in nodes]}]
    job["scrape_interval"] = "1s"
    return yaml.safe_dump({"global": {"evaluation_interval": "1s"}, **shown})


@pytest.fixture
def prometheus(observed: Cluster, tmp_path: Path) -> Iterator[str]:
    with running_prometheus(configuration(observed.nodes, has_tls=False), tmp_path) as address:
        yield address


@contextmanager
def running_prometheus(settings: str, tmp_path: Path) -> Iterator[str]:
    """Run Prometheus with the manual's alerts, and yield its address."""
    (port,) = free_ports(1)
    (tmp_path / "alerts.yml").write_text(hasty_rules())
    (tmp_path / "prometheus.yml").write_text(settings)
    address, log = f"127.0.0.1:{port}", (tmp_path / "prometheus.log").open("w")
    options = {
        "config.file": tmp_path / "prometheus.yml",
        "storage.tsdb.path": tmp_path / "prometheus",
        "web.listen-address": address,
    }
    words = [f"--{name}={value}" for name, value in options.items()]
    with log, subprocess.Popen(["prometheus", *words], stdout=log, stderr=log) as process:
        try:
            yield address
        finally:
            process.terminate()


def targets(address: str) -> dict[str, str]:
    """Return how the last scrape of each node went."""
    try:
        found = json.loads(fetch(address, "/api/v1/targets"))["data"]["activeTargets"]
    except HTTPError as error:  # Prometheus is not ready yet
        error.close()
        return {}
    except OSError:  # Prometheus does not listen yet
        return {}
    return {target["labels"]["instance"]: target["health"] for target in found}


def firing(address: str) -> dict[str, dict[str, str]]:
    found = json.loads(fetch(address, "/api/v1/alerts"))["data"]["alerts"]
    return {
        each["labels"]["alertname"]: each["labels"] for each in found if each["state"] == "firing"
    }


@needs_prometheus
def test_promtool_finds_no_fault_in_the_metrics_of_a_node(observed: Cluster) -> None:
    for node in observed.nodes:
        text = fetch(node.http, "/metrics")
        run = captured(["promtool", "check", "metrics"], input=text)

        assert (run.returncode, run.stdout, run.stderr) == (0, "", "")
        shown = set(re.findall(r"^# TYPE (\w+) ", text, re.MULTILINE))
        ours = {name for name in shown if name.startswith(PREFIX)}
        assert ours == {f"{PREFIX}{metric.name}" for metric in METRICS}


def test_writes_and_backups_appear_in_the_metrics(observed: Cluster, tmp_path: Path) -> None:
    """Tests the metrics that need a real node: disk, peers and event loop."""
    # Only the node that proposed an entry times its commit, and another node may lead by now.
    proposers = [node for node in observed.nodes if sample_of(node, "commit_seconds_count") >= 1]
    assert proposers
    sample = partial(sample_of, proposers[0])

    assert sample("leader_changes_total") >= 1
    assert sample("fsync_seconds_count") >= 1
    assert sample("disk_free_bytes") > 0
    until(lambda: 0 < sample("loop_busy_ratio") <= 1)

    assert sample("last_backup_timestamp_seconds") == 0
    begun = int(time.time())
    with Client(proposers[0].endpoint, timeout=LIMIT_S) as client:
        client.snapshot(tmp_path / "backup")
    until(lambda: sample("last_backup_timestamp_seconds") >= begun)
    assert sample("last_snapshot_timestamp_seconds") == 0  # a backup writes nothing to the disk
    with grpc.insecure_channel(proposers[0].endpoint, CHANNEL_OPTIONS) as channel:
        channel.unary_unary(DEFRAGMENT)(b"", timeout=LIMIT_S)
    until(lambda: sample("last_snapshot_timestamp_seconds") >= begun)


def test_a_node_without_a_majority_reports_when_certificates_end(machines, tmp_path) -> None:
    """It needs no majority for that, and demands a certificate here too."""
    authority, trusted = trustme.CA(), ssl.create_default_context()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    issued = authority.issue_cert("127.0.0.1", not_after=datetime(2040, 1, 2, tzinfo=UTC))
    issued.private_key_pem.write_to_path(tmp_path / "key.pem")
    issued.cert_chain_pems[0].write_to_path(tmp_path / "cert.pem")
    files = {name: str(tmp_path / f"{name}.pem") for name in ("ca", "cert", "key")}
    flags = [word for name, path in files.items() for word in (f"--client-tls-{name}", path)]
    authority.configure_trust(trusted)
    node = machines["n1"]
    address = node.http
    node.start("--http-listen", address, *flags)
    node.logged("serving HTTP")
    with pytest.raises(OSError, match=r"(?i)certificate required|reset|closed"):
        urllib.request.urlopen(f"https://{address}/metrics", context=trusted).read()
    trusted.load_cert_chain(files["cert"], files["key"])
    with urllib.request.urlopen(f"https://{address}/metrics", context=trusted) as answer:
        text = answer.read().decode()

    assert 'kvraft_certificate_expires_timestamp_seconds{use="client"} 2.2090752e+09' in text
    assert "kvraft_has_leader 0.0" in text


@needs_prometheus
@pytest.mark.tier("release")
def test_a_closed_node_is_scraped_and_gets_renewed_certificates(machines, tmp_path) -> None:
    """The node has the settings of the operations guide, except that it is the only member."""
    node, operations = machines["n1"], Page("operations.md")
    random, install, bootstrap, close = operations.take("A closed cluster")
    (settings,) = operations.take("A closed cluster", ["toml"])
    _, renew = Page("tls.md").take("Renewing certificates")
    places = {"10.0.0.1:4379": node.endpoint, "10.0.0.1:4380": node.peer}
    places |= {"10.0.0.1:4381": node.http, "-o kvraft": f"-o {os.getuid()}"}
    places |= {"/etc/kvraft": tmp_path / "etc", "/var/lib/kvraft": node.data}
    shell = Shell(tmp_path, places)
    shell.issue_certificates()
    shell.run(random, install)
    (file := tmp_path / "kvraft.toml").write_text(shell.here(settings.partition("[peers]")[0]))
    node.run("--config", str(file), "--single")
    for line in (*shell.here(bootstrap).splitlines(), *re.findall(r"\$ (kvraft.*)", close)[:3]):
        until(lambda line=line: shell.execute(line)[0] == 0)

    def is_renewed() -> bool:
        host, port = node.http.split(":")
        served = ssl.get_server_certificate((host, int(port)))
        return served.split() == (tmp_path / "n1.pem").read_text().split()

    shell.issue_certificates()
    assert not is_renewed()
    shell.run(renew)
    until(is_renewed)

    with running_prometheus(configuration([node], has_tls=True), tmp_path) as address:
        until(lambda: targets(address) == {node.http: "up"})


@needs_prometheus
@pytest.mark.tier("release")
def test_an_alert_names_the_dead_node(observed: Cluster, prometheus: str) -> None:
    """This must be the last test, because only two nodes are left."""
    leader = observed.leader()
    victim = next(node for node in observed.nodes if node != leader)
    healthy = dict.fromkeys((node.http for node in observed.nodes), "up")
    until(lambda: targets(prometheus) == healthy)
    query = "/api/v1/query?query=min(kvraft_peer_connected)"
    until(lambda: json.loads(fetch(prometheus, query))["data"]["result"])
    assert "KvraftPeerDown" not in firing(prometheus)

    def peer_down_with_a_quorum() -> dict[str, str] | None:
        """With the shortened rules, any election briefly raises the other two alerts."""
        alerts = firing(prometheus)
        lacks_quorum = {"KvraftNoLeader", "KvraftQuorumLost"} & alerts.keys()
        return None if lacks_quorum else alerts.get("KvraftPeerDown")

    victim.kill()

    assert until(peer_down_with_a_quorum)["peer"] == victim.name
