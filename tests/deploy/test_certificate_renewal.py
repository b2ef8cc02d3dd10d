"""The automatic renewal of the certificates that `kvraft-deploy` has issued."""

import subprocess
import sys
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import pytest
import trustme

from kvraft.deploy import certificates, renewal
from kvraft.deploy.compose import LIFETIME, Compose
from kvraft.deploy.site import DeployError
from kvraft.deploy.voters import voter_problem
from kvraft.net.x509_fields import certificates_in
from kvraft_client.errors import Unavailable
from tests.harness.cluster import Cluster
from tests.harness.releases import environment_of
from tests.harness.waiting import until

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

RENEWED = {f"{port}-tls/tls.{kind}" for port in certificates.PORTS for kind in ("crt", "key")}


@pytest.fixture
def issued(tmp_path, monkeypatch):
    """Return a function that creates a stopped project, whose certificates are some days old."""

    def create(days):
        project = Compose(tmp_path)
        project.running_hosts = tuple
        with monkeypatch.context() as patch:
            set_clock(patch, -days)
            project.before()
        return project

    return create


def set_clock(monkeypatch, days):
    now = datetime.now(UTC) + timedelta(days)
    monkeypatch.setattr(certificates, "datetime", Mock(now=lambda _zone: now))


def changed_by(step, project):
    """Return the files of the secrets that a step changes."""

    def files():
        names = ("ca", "client-ca", "peer-ca", "client-tls", "peer-tls")
        return {(f"{it}/{file}", text) for it in names for file, text in project.read(it).items()}

    before = files()
    step(project)
    return {name for name, _ in before ^ files()}


@pytest.mark.parametrize(("days", "is_due"), [(243, False), (244, True), (900, True), (-9, True)])
def test_certificates_are_renewed_once_under_the_same_ca(issued, days, is_due):
    project = issued(days)
    secret, added_by_user = project.read("client-tls"), trustme.CA().cert_pem.bytes().decode()
    project.write("client-tls", {**secret, "ca.crt": secret["ca.crt"] + added_by_user, "crl": ""})

    assert changed_by(certificates.renew_due, project) == (RENEWED if is_due else set())
    assert not changed_by(Compose.before, project)
    certificates.check(project.read("client-tls"), project.read("peer-tls"), "n1")


@pytest.mark.tier("release")
def test_the_certificates_of_release_0_5_are_renewed_when_due(tmp_path, monkeypatch):
    code = (
        "from pathlib import Path; from kvraft.cli.deploy.compose import Compose; "
        "Compose(Path.cwd()).before()"
    )
    subprocess.run(
        [sys.executable, "-c", code], cwd=tmp_path, env=environment_of("0.5"), check=True
    )
    project = Compose(tmp_path)
    assert not changed_by(Compose.before, project)

    set_clock(monkeypatch, 244)

    assert changed_by(certificates.renew_due, project) == RENEWED


@pytest.mark.parametrize("step", [Compose.before, certificates.renew])
def test_a_certificate_of_the_user_is_never_replaced(issued, step):
    project = issued(400)
    end = datetime(2020, 1, 1, tzinfo=UTC)
    own = trustme.CA().issue_cert("n1", common_name="kvraft-client", not_after=end)
    project.write("client-tls", {"tls.crt": own.cert_chain_pems[0].bytes().decode()})

    assert changed_by(step, project) == {"peer-tls/tls.crt", "peer-tls/tls.key"}


def test_a_renewal_does_not_advance_a_ca_rotation(issued):
    project = issued(0)
    old_ca = project.read("ca")
    certificates.add_ca(project)
    project.certificate_lifetime_s *= 4

    assert changed_by(certificates.renew_due, project) == RENEWED
    certificates.check(project.read("client-tls") | old_ca, project.read("peer-tls"), "n1")


@pytest.mark.parametrize(("days_left", "warnings"), [(181, 0), (179, 2), (-1, 2)])
def test_a_ca_is_announced_but_not_replaced(issued, monkeypatch, days_left, warnings):
    project = issued(0)
    set_clock(monkeypatch, certificates.CA_DAYS - days_left)

    assert changed_by(Compose.before, project) == RENEWED
    assert len(certificates.expiry_warnings(project)) == warnings


def test_changed_host_names_reach_the_certificate(issued):
    project = issued(0)
    project.host_names = lambda: ("n1", "store.example", "192.0.2.7", "2001:db8::7")

    assert changed_by(Compose.before, project) == RENEWED
    assert not changed_by(Compose.before, project)
    certificates.check(project.read("client-tls"), project.read("peer-tls"), "store.example")


def test_the_lifetime_is_configurable(issued, monkeypatch):
    for invalid in ("179", "3m"):
        monkeypatch.setenv(LIFETIME, invalid)
        with pytest.raises(DeployError, match=LIFETIME):
            issued(0)
    monkeypatch.setenv(LIFETIME, "180")

    (found,) = certificates_in(issued(0).read("peer-tls")["tls.crt"].encode())

    assert (found.end - found.begin, found.is_ca) == (timedelta(minutes=3), False)


def test_the_loop_outlasts_errors_and_logs_each_once(issued, caplog):
    def run(project):
        make_site = Mock(side_effect=[DeployError("no API"), DeployError("no API"), project])
        with pytest.raises(KeyboardInterrupt):
            renewal.run(make_site, Mock(side_effect=[None, None, KeyboardInterrupt]))

    assert changed_by(run, issued(300)) == RENEWED
    assert caplog.text.count("no API") == 1


def test_nodes_that_start_with_expired_certificates_say_so_and_recover(issued, tmp_path):
    project = issued(400)
    project.write("admin", {"token": "unused"})
    with pytest.raises(DeployError, match="certificate expired on"):
        certificates.check(project.read("client-tls"), project.read("peer-tls"), "n1")
    options = [
        f"--{port}-tls-{option}={tmp_path}/{port}-tls/{file}"
        for port in certificates.PORTS
        for option, file in zip(("ca", "key", "cert"), certificates.TLS_FILES, strict=True)
    ]

    with Cluster(options=[*options, "--client-tls-auth=none"], metrics=True) as cluster:
        project.endpoint = lambda number: cluster[number].endpoint
        for node in cluster.nodes:
            node.start()
        until(lambda: any("or its CA has: renew it" in node.log for node in cluster.nodes))

        def untrusted():
            with project.connect() as kv:
                nodes = kv.status()
            return all("CERTIFICATE_VERIFY_FAILED" in node.error for node in nodes) and nodes

        assert "expired" in voter_problem(until(untrusted), project.connect)
        with pytest.raises(Unavailable, match=r"expired.*renew it"):
            until(lambda: not project.statuses(3))

        certificates.renew_due(project)

        cluster.wait_ready()
        until(lambda: all(node.log.count("reloaded the TLS") == 2 for node in cluster.nodes))
        with project.connect() as kv:
            assert kv.put("key", "value", timeout=60).version == 1
