"""`kvraft chaos run --endpoints`: a cluster that is there already is tested, and left as it was."""

import json
import os
import shlex
import signal
import subprocess
import sys

import pytest

from kvraft_chaos.cluster.local import KVRAFT
from kvraft_chaos.cluster.topology import NODES, peer_link, peer_links
from kvraft_chaos.machine import free_ports
from kvraft_chaos.nemesis.plan import Plan, Step, write_plan
from kvraft_chaos.proxy.toxiproxy_client import ProxySpec, embedded_server
from kvraft_client import Client
from tests.harness.dependencies import import_or_skip
from tests.harness.waiting import until
from tests.support.chaos import operator_commands
from tests.support.processes.closable import wait_until_closable

pytestmark = pytest.mark.tier("release")

START_S = 60.0
ACTIONS = ("kill", "start", "pause", "resume", "cut", "join")
HOST = "127.0.0.2"
"""Not that of the proxies, so that a certificate for it is none for them."""
NO_TLS = {}
LOCAL_READS = (sys.executable, "-m", "kvraft_chaos.negatives.local_reads")


class Operated:
    """Three `kvraft serve --dial ...` behind a Toxiproxy, and commands for them."""

    def __init__(self, folder, proxies, command, files):
        """`files`: of TLS for clients, by option; with certificates for `HOST` alone."""
        self.folder, self.files = folder, files
        free = iter(f"127.0.0.1:{port}" for port in free_ports(9))
        ports = iter(free_ports(3, HOST))
        self.listen = {name: f"{HOST}:{next(ports)}" for name in NODES}
        peers = {name: next(free) for name in NODES}
        links = proxies.populate(
            ProxySpec(peer_link(a, b), next(free), peers[b]) for a, b in peer_links()
        )
        for name in NODES:
            options = ["--name", name, "--data-dir", str(folder / name), "--rejoin=false"]
            options += ["--listen", self.listen[name], "--peer-listen", peers[name]]
            options += ["--peers", ",".join(f"{each}={where}" for each, where in peers.items())]
            options += [word for what, at in files.items() for word in (f"--client-tls-{what}", at)]
            for peer in set(NODES) - {name}:
                options += ["--dial", f"{peer}={links[peer_link(name, peer)]}"]
            given = {"command": [*command, *options], "toxiproxy": proxies.url}
            (folder / f"{name}.json").write_text(json.dumps(given))
            script = [sys.executable, operator_commands.__file__, str(folder), "start", name]
            subprocess.run(script, check=True)  # no child of this process

    @property
    def endpoints(self):
        return ",".join(self.listen.values())

    def on(self, gate=None):
        """Yield the options for all commands. With a `gate`, they wait until that file exists."""
        script = [sys.executable, operator_commands.__file__, str(self.folder)]
        if gate:
            script[:0] = ["sh", "-c", 'until [ -e "$0" ]; do sleep 0.1; done; exec "$@"', str(gate)]
        for action in ACTIONS:
            peer = " {peer}" if action in ("cut", "join") else ""
            yield f"--on={action}={shlex.join([*script, action])} {{node}}{peer}"

    def client(self, **options):
        return Client(self.endpoints, **self.files, **options)

    def healthy(self):
        with self.client(timeout=2.0) as kv:
            return all(each.leader and each.quorum_reachable for each in kv.status())

    def stop(self):
        for name in NODES:
            os.kill(int((self.folder / f"{name}.pid").read_text()), signal.SIGKILL)


@pytest.fixture
def operate(tmp_path):
    """`operate(command, files)`: start the nodes by this command."""
    started = []
    with embedded_server() as proxies:

        def start(command=KVRAFT, files=NO_TLS):
            started.append(Operated(tmp_path, proxies, command, files))
            until(started[0].healthy, START_S, "all follow a leader")
            return started[0]

        yield start
        for each in started:
            each.stop()


@pytest.fixture
def certified(tmp_path):
    """The files of a certificate, for nodes and clients."""
    authority = import_or_skip("trustme").CA()
    issued = authority.issue_cert(HOST)
    files = {name: str(tmp_path / f"{name}.pem") for name in ("ca", "cert", "key")}
    authority.cert_pem.write_to_path(files["ca"])
    issued.cert_chain_pems[0].write_to_path(files["cert"])
    issued.private_key_pem.write_to_path(files["key"])
    return files


def chaos(operated, out, *options, on=None):
    words = [sys.executable, "-m", "kvraft", "chaos", "run", "--endpoints", operated.endpoints]
    words += [word for name, at in operated.files.items() for word in (f"--{name}", at)]
    return subprocess.run(
        [*words, *(on or operated.on()), *options, "--out", str(out), "-o", "json"],
        capture_output=True,
        text=True,
        env={**os.environ, "TOXIPROXY_URL": "embedded"},
        check=False,
    )


@pytest.mark.exclusive
def test_a_cluster_in_use_passes_twice_and_is_left_as_it_was(
    operate, certified, tmp_path, progress
):
    operated = operate(files=certified)
    with operated.client() as kv:
        kv.put("mine", "precious")
        kv.put("r1", "a key that a workload uses too")
    # The second run shows only that the first run's revisions do not disturb its checkers.
    for faults, seconds in (("kill", "pause", "isolate-leader"), 13), ((), 2):
        out, option = tmp_path / f"run-{seconds}", f"--faults={','.join(faults)}"
        done = chaos(operated, out, "--workload=mix", option, f"--duration={seconds}", "--seed=1")
        progress(done.stderr.strip().splitlines()[-1])

        assert done.returncode == 0, done.stderr
        found = {each["checker"]: each["verdict"] for each in json.loads(done.stdout)["findings"]}
        assert found.pop("crashes") == "not looked at"
        assert set(found.values()) == {"valid"}
        counts = json.loads(done.stdout)["injections"]
        assert {name: it["failed"] for name, it in counts.items()} == dict.fromkeys(faults, 0)
        until(operated.healthy, START_S, "the cluster is healthy again")
    with operated.client() as kv:
        assert {each.key: each.value for each in kv.list("")} == {
            b"mine": b"precious",
            b"r1": b"a key that a workload uses too",
        }


@pytest.mark.exclusive
def test_a_closed_cluster_is_tested_with_a_password_and_without_lock_rights(operate, tmp_path):
    operated = operate()
    wait_until_closable(operated.endpoints)
    (password := tmp_path / "password").write_text("secret")
    with operated.client(timeout=START_S) as kv:
        kv.access.add_user("root", roles="admin")
        kv.access.set_password("root", "secret")
    with operated.client(user="root", password_file=password, timeout=START_S) as kv:
        kv.access.set_mode("on")
    login = ("--user=root", f"--password-file={password}")
    done = chaos(operated, tmp_path / "run", *login, "--workload=mix", "--faults=", "--duration=2")

    assert done.returncode == 0, done.stderr
    with operated.client(user="root", password_file=password, timeout=START_S) as kv:
        assert kv.access.refusals().refusals == ()
    written = b"".join(each.read_bytes() for each in (tmp_path / "run").iterdir() if each.is_file())
    assert b"kvr_" not in written

    with operated.client(user="root", password_file=password, timeout=START_S) as kv:
        kv.access.set_role("tester", ["read,write kvraft-chaos/", "operate"])
        kv.access.add_user("tester", roles="tester")
        (token := tmp_path / "token").write_text(kv.access.create_token("tester").secret)
    done = chaos(operated, tmp_path / "few", f"--token-file={token}", "--faults=", "--duration=1")

    assert done.returncode == 0, done.stderr
    (note,) = json.loads(done.stdout)["notes"]
    assert "Lock.Acquire" in note
    assert "Lease.KeepAlive" not in note


def test_nodes_that_read_locally_are_found(operate, tmp_path):
    operated = operate(LOCAL_READS)
    done = chaos(operated, tmp_path / "run", "--negative=local-reads")

    assert done.returncode == 1, done.stderr
    found = {each["checker"]: each["verdict"] for each in json.loads(done.stdout)["findings"]}
    assert found["split-brain"] == found["linearizability"] == "invalid"


@pytest.mark.parametrize(("command", "error"), [("true", "no effect"), ("false", "exit status 1")])
def test_commands_without_effect_make_the_run_unknown(operate, tmp_path, command, error):
    node = {"node": "leader"}
    steps = Step(0, 100, "isolate-leader"), Step(0, 100, "kill", node), Step(200, 9, "pause", node)
    write_plan(Plan("register", 1, 1_000, NODES, steps), plan := tmp_path / "plan.json")
    on = [f"--on={action}={command} secret" for action in ACTIONS]
    done = chaos(operate(), tmp_path / "run", f"--plan={plan}", on=on)

    assert done.returncode == 2, done.stderr
    (found,) = (it for it in json.loads(done.stdout)["findings"] if it["checker"] == "complete")
    assert found["sentence"].count(error) == len(steps)
    assert "secret" not in done.stdout + (tmp_path / "run/timeline.html").read_text()


@pytest.mark.exclusive
def test_ctrl_c_heals_everything(operate, tmp_path):
    operated = operate()
    out = tmp_path / "run"
    words = [sys.executable, "-m", "kvraft", "chaos", "run", "--endpoints", operated.endpoints]
    # A stopped run has no healed phase, so its verdict needs operations from before the faults.
    gate, history = tmp_path / "gate", out / "history.jsonl"

    def has_enough_operations():
        return history.exists() and history.read_text().count('"type":"ok"') >= 1_000

    steps = Step(0, 50_000, "kill", {"node": "n1"}), Step(100, 50_000, "isolate-follower")
    write_plan(Plan("register", 1, 60_000, NODES, steps), tmp_path / "plan.json")
    options = ["--plan", str(tmp_path / "plan.json"), "--out", str(out)]
    with subprocess.Popen(
        [*words, *operated.on(gate), *options],
        env={**os.environ, "TOXIPROXY_URL": "embedded"},
        stdout=subprocess.DEVNULL,
    ) as process:
        until(has_enough_operations, START_S)
        gate.touch()
        until(lambda: (out / "faults.jsonl").read_text().count('"injected"') == 2, START_S)
        process.send_signal(signal.SIGINT)
        assert process.wait(START_S) == 0
    until(operated.healthy, START_S, "all nodes are back")
    with operated.client() as kv:
        assert list(kv.list("")) == []
