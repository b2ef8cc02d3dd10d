"""The clusters of a release's manual, on a network, follow the upgrade notes."""

import re
import shutil

import pytest

from kvraft.core.format.versions import NEWEST_VERSION
from tests.harness.cluster import Cluster
from tests.harness.releases import LAST_RELEASE, environment_of
from tests.harness.waiting import until
from tests.support.manual.guide import Page
from tests.support.manual.systemd import ADDRESSES, Machines
from tests.support.namespaces import in_own_network

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("forked_nodes")]

_, INSECURE, SWITCH, _ = Page("upgrading.md").take("Rolling upgrade")
SWITCH_BACK = re.sub("release=.*", "release=/opt/kvraft", SWITCH)
REQUIRE = "require_access_control = true\n"


@pytest.fixture
def release():
    """The release whose clusters need the upgrade steps of 2.0.0."""
    return "1.0"


@pytest.fixture
def operations(release):
    environment_of(release, old=release == "1.0")  # the test's network has no package index
    return Page("operations.md", release)


@pytest.fixture
def machines(tmp_path, operations, release):
    with Cluster(tmp_path, old_python=release == "1.0") as cluster:
        for node in cluster:  # `test_operations_manual.py` installs real environments
            for environment in ("/opt/kvraft", re.search("release=/(.*)", SWITCH)[1]):
                (programs := node.folder / environment.lstrip("/") / "bin").mkdir(parents=True)
                (programs / "kvraft").symlink_to(shutil.which("true"))
        yield Machines(cluster, operations, {"/opt/kvraft": release})


def create_closed_cluster(machines, operations, release):
    random, install, bootstrap, close = operations.take("A closed cluster")
    (settings,) = operations.take("A closed cluster", ["toml"])
    (script,) = Page("tls.md", release).take("Certificates")
    assert machines.shell.execute(script + random)[0] == 0
    for node in machines.cluster:
        machines.type(node, install)
        machines.settings(node).write_text(machines.on(node, settings))
    machines.bootstrap(bootstrap)
    until(lambda: "obstacle:" not in machines.shell.run("kvraft access status")[0])
    machines.shell.run(close, "kvraft put any-key kept")


def assert_refuses_with_its_data_intact(machines, node, step):
    def files():
        return {it: it.read_bytes() for it in node.data.rglob("*") if it.is_file()}

    node.stop()
    before = files()
    machines.type(node, SWITCH)
    machines.start(node)

    assert node.exit_status() == 1
    assert step in node.log.splitlines()[-1]
    assert files() == before != {}
    machines.shell.run("kvraft put meanwhile 1")


def roll_back_once_and_upgrade(machines):
    first = machines.cluster[0]
    for node, commands in (
        (first, SWITCH),
        (first, SWITCH_BACK),
        *((each, SWITCH) for each in machines.cluster),
    ):
        machines.type(node, commands)
        machines.restart(node)
        assert (node.release is not None) == (commands == SWITCH_BACK)
    until(lambda: f"in use: {NEWEST_VERSION}\n" in machines.shell.execute("kvraft upgrade")[1])
    assert "kept" in machines.shell.run("kvraft get any-key")[0]


@in_own_network(*ADDRESSES)
def test_an_open_cluster_needs_the_variable_which_allows_a_rollback(machines, operations):
    (settings,) = operations.take("An open cluster", ["toml"])
    for node in machines.cluster:
        machines.settings(node).write_text(machines.on(node, settings))
    machines.bootstrap(operations.take("An open cluster")[1])
    machines.shell.run("kvraft put any-key kept")

    assert_refuses_with_its_data_intact(machines, machines.cluster[0], "KVRAFT_INSECURE=true")
    for node in machines.cluster:
        machines.type(node, INSECURE)
    roll_back_once_and_upgrade(machines)


@pytest.mark.parametrize("release", ["1.0", LAST_RELEASE])
@in_own_network(*ADDRESSES)
def test_a_closed_cluster_needs_no_step(machines, operations, release):
    create_closed_cluster(machines, operations, release)

    roll_back_once_and_upgrade(machines)


@in_own_network(*ADDRESSES)
def test_a_cluster_that_only_the_switch_closes_must_require_it(machines, operations, release):
    create_closed_cluster(machines, operations, release)
    for node in machines.cluster:
        machines.edit(node, REQUIRE, "")
        machines.restart(node)

    assert_refuses_with_its_data_intact(machines, machines.cluster[0], "--require-access-control")
    for node in machines.cluster:
        machines.add(node, REQUIRE)
    roll_back_once_and_upgrade(machines)
