"""Runs the manual step by step; folders take the place of machines."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
from contextlib import chdir, closing
from dataclasses import replace
from importlib.metadata import version
from pathlib import Path

import pytest

from kvraft.consensus.raft.repair import REPAIRED
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.datadir.open_disk import STOPPED_ADVICE
from kvraft.storage.directory import DataDirectory
from kvraft.storage.disk import OsDisk
from kvraft.storage.segment import FORMAT, MARK
from tests.harness.cluster import Cluster
from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.harness.releases import LAST_RELEASE, environment_of, python_of
from tests.harness.waiting import LIMIT_S, be_patient, until
from tests.support.manual.guide import Page, mutual_tls_settings
from tests.support.processes.command_line import kvraft
from tests.support.processes.upgrades import VERSIONS, in_use

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

PAGES = (
    "operations", "upgrading", "sizing", "nodes", "members", "tls", "recovery", "monitoring",
    "troubleshooting", "install", "backup",
)  # fmt: skip
SECTIONS = [
    text.split("\n", 1)
    for name in PAGES
    for text in (ROOT / f"docs/{name}.md").read_text().split("\n## ")[1:]
]
ELSEWHERE = {
    "Locks and contention",
    "A closed cluster",
    "Enabling TLS",
    "Disabling TLS",
    "Restoring the backup of an open cluster",
    "Restoring from volume snapshots",
    "Undoing a mistaken delete",
    "A crash in an expiry",
    "Revoking certificates",
    "Scheduling backups",
    "Continuous archive",
    "Local cluster",
    "Local cluster in Docker",
    "Splitting by prefix",
}
"""Sections whose commands other tests run, such as `test_recovery_manual.py`."""
PLAYED = set()


def shown(section, language="sh"):
    """Return what a section shows to type, block by block."""
    if language == "sh":
        PLAYED.add(section)
    text = "".join(body for heading, body in SECTIONS if heading == section)
    found = re.findall(rf"^ *```{language}\n(.*?)^ *```", text, re.MULTILINE | re.DOTALL)
    return [block.strip() for block in found]


INSTALL, ADD_USER = shown("Installation")
ENABLE, STATUS = shown("An open cluster")
(FROM_CHECKOUT,) = Page("install.md").take("Installation")
FROM_WHEEL, FROM_GIT = shown("Wheel or git URL")
(SETTINGS,) = shown("An open cluster", "toml")
(UNIT,) = shown("Installation", "ini")
SAVE, CHECK = re.findall(
    "kvraft snapshot (?:save|check) .*", *Page("backup.md").take("Backup and restore")
)
REPLACE, REJOIN = shown("Replacing a disk")
NEW_ENVIRONMENT, _, SWITCH, CHECKS = shown("Rolling upgrade")
CAUGHT_UP, RUNS_NEW_RELEASE = CHECKS.splitlines()
RESTART = f"systemctl stop kvraft\nsystemctl start kvraft\n{CAUGHT_UP}"
(SERVE,) = shown("Settings")
(SINGLE,) = shown("Cluster size")
(BEGIN,) = shown("Bootstrapping without a member")
(NAMED,) = shown("Cluster name", "toml")
(DOCKER,) = shown("Running in a container")
(LIMITS,) = shown("Limits")
(LONG_HISTORY,) = shown("History size")
(SAVE_COPY,) = shown("Copying a cluster")
(JOINING,) = shown("Adding members", "toml")
GROW, LIST = shown("Adding members")[0].splitlines()
(REPLACE_MACHINE,) = shown("Replacing a machine")
(SHRINK,) = shown("Removing members")
MOVE, CONFIRM_MOVE = shown("Moving a node")
SERVE_FIRST, BEGIN_FIRST, GROW_FIRST = shown("From one node to three")[0].splitlines()
(CERTIFICATES,) = shown("Certificates")
TLS_SETTINGS = mutual_tls_settings()
(WITH_TLS,) = shown("Clients")
EXPIRES, _ = shown("Renewing certificates")  # test_prometheus.py runs the renewal
SAVE_STOPPED, RESUME = shown("Conflicting histories")
(COMBINE,) = shown("Damaged files")
SALVAGE, SAVE_ONE = shown("Loss of a majority")
TRY, SAVE_BEFORE = shown("A log entry that crashes the nodes")
RESTORE, IS_RESTORED = shown("Restoring a backup")
(PING,) = shown("Large values time out")


def test_every_section_with_commands_has_a_test():
    found = [heading for heading, body in SECTIONS if re.search("```(sh|console)", body)]

    assert sorted(found) == sorted(PLAYED | ELSEWHERE)


class Site:
    """Machines 10.0.0.1 to 10.0.0.5, and a shell on each."""

    def __init__(self, cluster):
        self.cluster, self.folder = cluster, cluster.folder
        self.nodes = {number: cluster.add(number) for number in "12345"}
        self.addresses = {}
        for number, node in self.nodes.items():
            self.addresses[f"10.0.0.{number}:4379"] = node.endpoint
            self.addresses[f"10.0.0.{number}:4380"] = node.peer
        for number in "123":
            self.settings(number).write_text(self.here(SETTINGS, number))
            self.change(number, 'name = "n1"', f'name = "n{number}"')
            for port in (4379, 4380):
                old, new = f"10.0.0.1:{port}", f"10.0.0.{number}:{port}"
                self.change(number, f'listen = "{old}"', f'listen = "{new}"')

    def here(self, text, number):
        """Return the text as it is typed on one machine."""
        paths = {
            "/etc/kvraft.toml": self.settings(number),
            "/etc/kvraft/": f"{self.folder}/",
            "/var/lib/kvraft": self.data(number),
            "/path/to/kvraft": ROOT,
        }
        for there, here in {**self.addresses, **paths}.items():
            text = text.replace(there, str(here))
        return text

    def settings(self, number):
        return self.folder / number / "kvraft.toml"

    def data(self, number):
        return self.nodes[number].data

    def log(self, number):
        return self.nodes[number].log

    def change(self, number, old, new):
        """Edit the settings of a machine."""
        text, old = self.settings(number).read_text(), self.here(old, number)
        assert old in text
        self.settings(number).write_text(text.replace(old, self.here(new, number)))

    def run(self, command, number="1"):
        """Type a command; return its exit status and all that it printed."""
        export = STATUS.splitlines()[0]
        if re.fullmatch("kvraft .*", command):  # a single line needs no shell
            endpoints = self.here(export, number).partition("=")[2]
            words = shlex.split(self.here(command, number), comments=True)[1:]
            done = kvraft(*words, folder=self.folder, KVRAFT_ENDPOINTS=endpoints)
            return done.exit_code, done.output
        programs = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        typed = subprocess.run(
            ["bash", "-ec", self.here(f"{export}\n{command}", number)],
            cwd=self.folder, env={**os.environ, "PATH": programs}, text=True, check=False,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=4 * LIMIT_S,  # pip builds
        )  # fmt: skip
        return typed.returncode, typed.stdout

    def done(self, command, number="1"):
        status, printed = self.run(command, number)
        assert status == 0, printed
        return printed

    def type(self, lines, number):
        """Type what a page shows for one machine, where systemd runs the node."""
        for line in lines.replace("10.0.0.1", f"10.0.0.{number}").splitlines():
            if line.startswith("systemctl"):
                {"stop": self.stop, "start": self.start}[line.split()[1]](number)
            else:
                until(lambda line=line: self.run(line, number)[0] in (0, 2))

    def start(self, numbers="123", command=SERVE):
        for number in numbers:
            words = shlex.split(self.here(command, number))
            assert words[:2] == ["kvraft", "serve"]
            with chdir(self.folder):
                self.nodes[number].run(*words[2:])

    def join(self, numbers):
        """Start new machines with the settings that the page shows for them."""
        for number in numbers:
            text = JOINING.replace("n4", f"n{number}").replace("10.0.0.4", f"10.0.0.{number}")
            self.settings(number).write_text(self.here(text, number))
            self.start(number)

    def begin(self, command="kvraft bootstrap"):
        """Begin the store, once all nodes have heard each other."""
        assert command in (*STATUS.splitlines(), BEGIN, WITH_TLS.replace("status", "bootstrap"))
        until(lambda: self.run(command)[0] == 0)
        self.serves() if command in STATUS else None

    def stop(self, numbers="123", signal_number=signal.SIGTERM):
        for number in numbers:
            self.nodes[number].send_signal(signal_number)
        for number in numbers:
            self.nodes[number].exit_status()

    def serves(self, numbers="123"):
        """Wait for what `CAUGHT_UP` shows, without a process for each look."""
        self.cluster.wait_ready(self.nodes[number] for number in numbers)


@pytest.fixture
def site(tmp_path, monkeypatch):
    be_patient(monkeypatch)  # several commands act on the status of every node
    with Cluster(tmp_path, 0) as cluster:
        yield Site(cluster)


@pytest.mark.tier("release")
def test_a_cluster_bootstraps_without_a_member_and_a_lost_disk_rejoins(site):
    site.start("12")
    until(lambda: "not connected yet: n3; for a new store, run" in site.log("1"))
    assert "n3 is not reachable" in site.run(STATUS)[1]
    site.begin(BEGIN)
    site.serves("12")
    site.done("kvraft put k v")
    site.start("3")
    until(lambda: site.run(CAUGHT_UP.replace("0.1:", "0.3:"))[0] == 2)
    site.stop("2")
    shutil.rmtree(site.data("2"))
    site.change("2", "data_dir", f"{NAMED}\ndata_dir")
    site.start("2", REJOIN)
    until(lambda: "n2 is a full member again" in site.log("2"))
    for number in "13":  # the settings as they should be from now on
        site.change(number, "data_dir", f"{NAMED}\ndata_dir")
        site.type(RESTART if number == "1" else REPLACE, number)
        site.serves(number)
    until(lambda: "n3 is a full member again" in site.log("3"))
    assert "v" in site.done("kvraft --cluster shop get k")
    until((site.data("1") / "cluster").exists)  # all say the same now
    site.stop("1")
    site.change("1", '"shop"', '"bank"')
    site.start("1")
    until(lambda: "the cluster shop, but --cluster is" in site.log("1"))


def contradict(data):
    """Leave a directory as a node does that met another history than its own."""
    disk = OsDisk()
    with closing(DataDirectory.open(disk, str(data), "n2", rejoin=False, new_disk_id=0)) as found:
        found.facts.save(replace(found.facts.metadata, stopped="n1 has another history"))


@pytest.mark.tier("release")
def test_backups_of_a_cluster_a_node_a_directory_and_a_copy_are_restored(site):
    site.start()
    site.begin()
    site.done("kvraft put k v")
    site.done(SAVE)
    assert "backup.kvraft is intact: 1 key" in site.done(CHECK)
    site.serves("2")  # n1 and n3 can commit the write without n2
    site.stop("13", signal.SIGKILL)
    site.done(SAVE_ONE)
    site.stop("2")
    contradict(site.data("2"))
    site.start("2")
    assert site.nodes["2"].exit_status() == 1
    assert STOPPED_ADVICE in site.log("2")
    for command in (SAVE_STOPPED, RESUME, SALVAGE):
        site.done(command, "2")
    shutil.copytree(site.data("2"), site.folder / "copy")
    site.done(SAVE_COPY.replace("/path/to/copy", str(site.folder / "copy")))
    (site.folder / "staging.kvraft").rename(site.folder / "backup.kvraft")
    for number in "123":
        shutil.rmtree(site.data(number))
    site.start(command=RESTORE)
    for number in "123":
        assert site.run(IS_RESTORED.replace("10.0.0.1", f"10.0.0.{number}"))[0] == 2
    assert "v" in site.done("kvraft get k")


@pytest.mark.tier("release")
def test_a_store_of_one_node_goes_on_as_three_from_its_backup(site):
    single = f"{SINGLE.replace('kvraft-data', '/var/lib/kvraft')} --listen 10.0.0.1:4379"
    site.start("1", single)
    site.serves("1")
    assert "creating a new, empty store in" in site.log("1")
    site.done("kvraft put k v")
    site.done(SAVE)
    site.stop("1")
    site.start("1")
    assert site.nodes["1"].exit_status() == 1
    assert "start the node as before, with --single" in site.log("1")
    (site.data("1") / "identity").unlink()
    site.start("1", single)
    assert site.nodes["1"].exit_status() == 1
    assert "no other node has this data" in site.log("1")
    shutil.rmtree(site.data("1"))

    site.start(command=RESTORE)

    site.serves()
    assert "v" in site.done("kvraft get k")


def put_for_good(site, numbers, *values):
    """Write values, and wait until a mark in these nodes' logs tells damage from a torn write."""
    for value in values:
        site.done(f"kvraft put {value} {value}-value")
    last = re.compile(
        f"{values[-1]}-value.*".encode() + bytes([FORMAT, MARK]) + rb"\0*\Z", re.DOTALL
    )
    segments = [min((site.data(number) / "wal").iterdir()) for number in numbers]
    until(lambda: all(last.search(each.read_bytes()) for each in segments))


def rot(site, number, text):
    """Change a value in a node's log; return the file."""
    segment = min((site.data(number) / "wal").iterdir())
    with segment.open("r+b") as file:
        file.seek(file.read().index(text))
        file.write(b"?")
    return segment


@pytest.mark.tier("release")
def test_damage_is_healed_while_a_node_runs_and_set_aside_at_its_start(site):
    site.start()
    site.begin()
    put_for_good(site, "12", "first")
    running = rot(site, "1", b"first-value")
    site.stop("2")
    stopped = rot(site, "2", b"first-value")

    site.start("2")

    until(lambda: "damaged-1" in site.log("2"))
    site.serves()
    assert f"{stopped} is damaged" in site.log("2")
    assert b"?irst-value" in (site.data("2") / "damaged-1/wal" / stopped.name).read_bytes()
    until(lambda: "damaged data was set aside" in site.run("kvraft status")[1])
    until(lambda: REPAIRED in site.log("1"))
    assert f"{running} is damaged" in site.log("1")
    assert not running.exists()
    site.stop("1")
    site.start("1")
    site.stop("3")
    site.serves("12")
    assert "first-value" in site.done("kvraft get first")
    assert not (site.data("1") / "damaged-1").exists()


@pytest.mark.tier("release")
def test_two_damaged_directories_stay_and_together_have_every_write(site):
    site.start()
    site.begin()
    site.stop("3")
    put_for_good(site, "12", "first", "second", "third")
    site.stop("12")
    rot(site, "1", b"first-value")
    rot(site, "2", b"second-value")

    site.start()

    for number in "12":
        assert site.nodes[number].exit_status() == 1
        assert "the node cannot rejoin now, because n" in site.log(number)
        assert not (site.data(number) / "damaged-1").exists()
    site.stop()
    for number in "123":
        site.data(number).rename(site.folder / f"n{number}")
    assert "read another node's directory" in site.run("kvraft snapshot save --data-dir n1 f")[1]
    (site.folder / "n3/standing").write_text("rot")
    assert "standing is damaged" in site.done("kvraft snapshot save --data-dir n3 f")
    site.done(COMBINE)
    site.start(command=RESTORE)
    site.serves()
    listed = site.done("kvraft list")
    assert all(f"{value}-value" in listed for value in ("first", "second", "third"))


BUG = """
from kvraft.core.apply.keys import Keys

def fails(keys, plan, mutation, works=Keys.write):
    return 1 // 0 if getattr(mutation, "key", None) == b"bad" else works(keys, plan, mutation)

Keys.write = fails
"""
FAILED = re.compile(r"entry (\d+) of term \d+ cannot be applied: ZeroDivisionError: .*'order-7'")


@pytest.mark.tier("release")
def test_the_state_before_a_command_that_crashes_all_nodes_is_restored(site):
    (site.folder / "sitecustomize.py").write_text(BUG)
    site.cluster.allows_tracebacks = True
    for node in site.cluster:
        node.environment = {"PYTHONPATH": str(site.folder)}
    site.start()
    site.begin()
    site.done("kvraft put k v")
    assert site.run("kvraft put bad x --idempotency-key order-7")[0] != 0
    until(lambda: len(site.cluster.running) == 1)
    ended = [number for number in "123" if not site.nodes[number].is_running]
    assert {site.nodes[number].exit_status() for number in ended} == {1}
    last, stopped = max((site.log(number).splitlines()[-1], number) for number in ended)  # by time
    index = FAILED.search(last)[1]
    assert "Traceback" in site.log(stopped)

    stop, copy_and_try = TRY.split("\n", 1)
    site.type(stop, stopped)
    repaired = site.done(copy_and_try, stopped)
    assert re.search(rf"n{stopped} +{index} +3 +\w{{64}}$", repaired, re.MULTILINE)
    status, told = site.run(f"export PYTHONPATH={site.folder}\nkvraft hash --data-dir copy")
    assert status != 0
    assert FAILED.search(told)[1] == index
    assert f"--before {index} FILE" in told
    assert f"from index {index} on" in site.done(SAVE_BEFORE.replace("1234", index), stopped)
    site.stop()
    for number in "123":
        shutil.rmtree(site.data(number))
        site.nodes[number].environment = {}
    site.start(command=RESTORE)
    site.serves()
    assert "v" in site.done("kvraft get k")
    assert site.run("kvraft get bad")[0] == 2


@pytest.mark.tier("release")
def test_a_node_moves_with_its_disk_and_no_other_one_is_restarted(site):
    site.start()
    site.begin()
    until(lambda: site.addresses["10.0.0.1:4380"] in site.done(LIST))
    site.stop("1")
    site.done("kvraft put while n1-moves")
    shutil.copytree(site.settings("1").parent, site.folder / "4", dirs_exist_ok=True)
    text = site.settings("4").read_text().replace(str(site.data("1")), str(site.data("4")))
    site.settings("4").write_text(text)
    site.change("4", "10.0.0.1:4379", "10.0.0.4:4379")
    site.change("4", "10.0.0.1:4380", "10.0.0.4:4380")

    site.type(MOVE, "4")

    until(lambda: site.addresses["10.0.0.4:4380"] in site.done(LIST))
    until(lambda: "moved:" in site.log("4"))
    assert "confirmed" in site.done(CONFIRM_MOVE)  # a node that is not waiting accepts it too
    site.stop("3")
    site.done("kvraft put without n3")
    until(lambda: "the cluster's member list, in which n1 is at" in site.log("2"))


@pytest.mark.tier("release")
def test_one_node_grows_to_five_and_shrinks_and_its_machine_is_replaced(site):
    site.start("1", SERVE_FIRST)
    until(lambda: site.run(BEGIN_FIRST)[0] == 0)
    site.done("kvraft put k v")
    site.join("2345")
    assert "n2 is a voter, n3 is a voter" in site.done(GROW_FIRST)
    assert "n4 is a voter, n5 is a voter" in site.done(GROW)

    for line in SHRINK.splitlines():
        site.done(line)
    assert [site.nodes[number].exit_status() for number in "45"] == [4, 4]
    site.start("4")
    assert site.nodes["4"].exit_status() == 4
    assert "cannot start" in site.log("4")
    shutil.rmtree(site.data("4"))
    site.start("4")
    assert "n4 is a voter; n1 was removed" in site.done(REPLACE_MACHINE)
    assert site.nodes["1"].exit_status() == 4
    site.serves("23")  # a node that has not applied the removal still lists n1

    shutil.rmtree(site.data("1"))
    site.start("1", SERVE_FIRST)
    until(lambda: "n1 is waiting, because" in site.run("kvraft status")[1])
    assert "kvraft bootstrap" not in site.run("kvraft status")[1]
    status, told = site.run(BEGIN_FIRST)
    assert (status, "a cluster that does not include n1" in told) == (1, True), told
    site.stop("2", signal.SIGKILL)
    site.serves("3")
    assert "v" in site.done("kvraft get k")


def install_release(release, environment):
    """Stand in for an environment that the manual of a release has created."""
    path = environment_of(release, old=release == "1.0")["PYTHONPATH"]
    python, command = python_of(release, old=release == "1.0"), environment / "bin/kvraft"
    command.parent.mkdir(parents=True)
    command.write_text(f'#!/bin/sh\nPYTHONPATH={path} exec {python} -P -m kvraft "$@"\n')
    command.chmod(0o755)


@pytest.mark.tier("release")
@pytest.mark.parametrize("release", ["1.0", LAST_RELEASE])
def test_a_release_is_upgraded_and_a_machine_switches_back(site, release):
    def local(text, number="1"):
        unit = f"{site.folder}/{number}/kvraft.service"
        text = text.replace("/etc/systemd/system/kvraft.service", unit)
        return re.sub("(/opt|/usr/local)/", f"{site.folder}/", text)

    def start(number):
        unit = (site.folder / number / "kvraft.service").read_text()
        program, arguments = re.search(r"^ExecStart=(\S+) (.*)", unit, re.MULTILINE).groups()
        site.nodes[number].command = program, "serve"
        site.start(number, f"kvraft {arguments}")

    def switch(number, commands=SWITCH):
        """Return whether the checks find the new release."""
        printed = site.done(f'systemctl() {{ echo "$1"; }}\n{local(commands, number)}')
        assert printed.split()[-2:] == ["daemon-reload", "restart"]
        site.stop(number)
        start(number)
        site.type(CAUGHT_UP, number)
        check = RUNS_NEW_RELEASE.replace("10.0.0.1", f"10.0.0.{number}")
        is_new = site.run(f"{site.folder}/bin/{check}")[0] == 0
        assert is_new == (version("kvraft") in site.done(f"{site.folder}/bin/kvraft --version"))
        return is_new

    install_release(release, site.folder / "kvraft")
    (site.folder / "bin").mkdir()
    site.done(local(INSTALL.splitlines()[-1]))
    for number in "123":
        (site.folder / number / "kvraft.service").write_text(local(UNIT))
        if release == "1.0":  # its manual has other settings
            site.change(number, "insecure = true", "rejoin = true")
        start(number)
    site.begin()
    until(lambda: in_use(site.nodes["1"]) == VERSIONS[release])
    site.done("kvraft put k v")
    assert site.run(f"systemctl() {{ :; }}\n{local(SWITCH)}")[0] != 0, "nothing is installed yet"
    assert (site.folder / "1/kvraft.service").read_text() == local(UNIT)

    # The environment borrows the pip and the dependencies that `make test` has installed.
    commands = NEW_ENVIRONMENT.replace("-m venv", "-m venv --without-pip")
    pip = r"pip --python \1/python install --no-deps --no-compile"
    site.done(local(re.sub(r"(\S+)/pip install", pip, commands)))
    (packages,) = site.folder.glob("kvraft-*/lib/python*/site-packages")
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))

    assert switch("1")
    assert not switch("1", re.sub("release=.*", "release=/opt/kvraft", SWITCH))
    assert all(switch(number) for number in "123")
    until(lambda: f"version in use: {NEWEST_VERSION}\n" in site.run("kvraft upgrade")[1])
    assert "leases  50000" in site.done(LIMITS)
    assert "history_bytes  536870912" in site.done(LONG_HISTORY)
    assert "v" in site.done("kvraft get k")


@pytest.mark.parametrize("away", ["", "peers-ca.key", "peers-ca.pem"])
def test_the_certificate_script_never_overwrites_a_ca(tmp_path, away):
    def contents(pattern):
        return {each.name: each.read_bytes() for each in tmp_path.glob(pattern)}

    captured(["bash", "-ec", CERTIFICATES], cwd=tmp_path, check=True)
    if away:
        (tmp_path / away).unlink()
    authorities, certificate = contents("*-ca.*"), contents("n1.pem")

    again = captured(["bash", "-ec", CERTIFICATES], cwd=tmp_path)

    assert (again.returncode != 0, contents("*-ca.*")) == (bool(away), authorities)
    assert contents("n1.pem") != certificate


@pytest.mark.tier("release")
def test_tls_with_the_certificates_that_the_page_makes(site):
    site.done(CERTIFICATES.replace("10.0.0.$n", "127.0.0.1"))
    for number in "123":
        lines = TLS_SETTINGS.replace("n1", f"n{number}")
        site.change(number, "[peers]", f"{lines}\n\n[peers]")
    site.start()
    site.begin(WITH_TLS.replace("status", "bootstrap"))
    until(lambda: "leader" in site.run(WITH_TLS)[1])
    assert "Socket closed" in site.run("kvraft status")[1], "without a certificate"
    site.done(EXPIRES)

    again = re.sub(r"^for .*?^done\n", "", CERTIFICATES, flags=re.MULTILINE | re.DOTALL)
    again = again.replace("-days 365", "-days 7").replace("alice DNS:alice", "n1 IP:127.0.0.1")
    site.done(again)
    site.stop("1")
    site.change("1", 'peer_listen = "127.0.0.1', 'peer_listen = "127.1')
    site.start("1")
    until(lambda: "no other machine can reach the peer port" in site.log("1"))
    assert site.run(EXPIRES)[0] == 1


def understood(line):
    """Return whether the program that a line calls has its options; true where it is missing."""
    words = shlex.split(line)
    if shutil.which(words[0]) is None:
        return True
    options = [word for word in words if word.startswith("--")]
    command = words[: words.index(options[0])]
    known = captured([*command, "--help"], check=True).stdout
    return all(re.search(rf"{option}\b", known) for option in options)


def test_the_service_and_the_container_run_the_same_command(tmp_path):
    assert f"ExecStart=/opt/kvraft/bin/{SERVE}\n" in UNIT
    build, folder, run = DOCKER.replace("\\\n", "").splitlines()
    assert run.endswith(f" kvraft {SERVE.removeprefix('kvraft ')}")
    run = run.removesuffix(SERVE.removeprefix("kvraft "))
    assert [line for line in (ADD_USER, ENABLE, build, run) if not understood(line)] == []
    own = folder.replace("10001", str(os.getuid()), 1).replace("10001", str(os.getgid()))
    subprocess.run(shlex.split(own.replace("/var/lib", str(tmp_path))), check=True)


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd")
def test_systemd_finds_no_mistake_in_the_unit(tmp_path):
    unit = tmp_path / "kvraft.service"
    checked = UNIT.replace("# Assert", "Assert")
    assert checked != UNIT
    unit.write_text(checked.replace("/opt/kvraft/bin/kvraft", sys.executable))
    command = ["systemd-analyze", "verify", str(unit)]
    found = captured(command)

    assert (found.returncode, found.stdout + found.stderr) == (0, "")


@pytest.mark.parametrize(
    "source",
    [FROM_CHECKOUT, FROM_WHEEL, FROM_GIT],
    ids=["checkout", "wheel", "git"],
)
@pytest.mark.tier("release")
def test_the_installation(site, monkeypatch, source):
    (site.folder / "bin").mkdir()
    (site.folder / "dist").mkdir()
    (site.folder / "dist/kvraft-0.4.0-py3-none-any.whl").touch()  # left by an earlier build
    create, from_checkout, link = INSTALL.splitlines()
    assert from_checkout == f"/opt/kvraft/bin/{FROM_CHECKOUT.strip()}"
    command = "\n".join((create, *(f"/opt/kvraft/bin/{it}" for it in source.splitlines()), link))
    for typed, instead in {  # with the pip and the dependencies that `make test` has installed
        "-m venv": "-m venv --without-pip",
        "/opt/kvraft/bin/pip install": "/opt/kvraft/bin/pip install --no-deps --no-compile",
        "/opt/kvraft/bin/pip": "pip --python /opt/kvraft/bin/python",
        "/opt/": f"{site.folder}/",
        "/usr/local": str(site.folder),
    }.items():
        assert typed in command
        command = command.replace(typed, instead)
    site.done(command)
    # The dependencies are missing, so the command advises an installation from the same source.
    advice = captured([site.folder / "bin/kvraft"], env=os.environ | {"PYTHONPATH": ""}).stderr
    site.done(f"{advice.split('; run: ')[1].strip()} --no-deps --no-compile")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(sys.path))
    assert f"kvraft {version('kvraft')}" in site.done(f"{site.folder}/bin/kvraft --version")


@pytest.mark.skipif(shutil.which("ping") is None, reason="ping is not installed")
def test_the_documented_ping_gets_an_answer(site):
    site.done(PING.replace("10.0.0.2", "127.0.0.1"))
