"""The audit log of real nodes, and the absence of secrets from everything that they write."""

import json
import os
import secrets
from base64 import b64decode, b64encode
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kvraft_chaos.machine import free_ports
from kvraft_client import Client
from tests.harness.waiting import LIMIT_S, until
from tests.support.processes.closable import wait_until_closable

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

PASSWORD = "correct-horse-battery"
KEY = b64encode(b'door\n{"event":"change"}\xff').decode()


def options(audit_log):
    return "--audit-log", str(audit_log), "--http-listen", f"127.0.0.1:{free_ports(1)[0]}"


def ask(machine, method, path, body=None, token=""):
    """Return the body of the response; empty if the node does not listen yet."""
    connection = HTTPConnection(machine.endpoint, timeout=LIMIT_S)
    with closing(connection), suppress(ConnectionRefusedError):
        connection.request(method, path, body, {"Authorization": token})
        return connection.getresponse().read().decode()
    return ""


def call(machine, path, token="", /, **fields):
    """Call etcd's JSON gateway until the node answers, and return the lines of the response."""

    def answered():
        text = ask(machine, "POST", f"/v3/{path}", json.dumps(fields), token)
        lines = [json.loads(line) for line in text.splitlines()]
        return lines and lines[0].get("code") not in (8, 14) and lines

    return until(answered)


def close_cluster(machine):
    """Enable authentication, and return root's token."""
    wait_until_closable(machine.endpoint)  # each failed attempt would be an event
    call(machine, "auth/user/add", name="root", password=PASSWORD)
    call(machine, "auth/user/grant", user="root", role="root")
    call(machine, "auth/enable")
    return call(machine, "auth/authenticate", name="root", password=PASSWORD)[0]["token"]


def events(path, *names):
    entries = map(json.loads, path.read_text().splitlines())
    known = [each for each in entries if each["outcome"] not in ("NO_QUORUM", "OVERLOAD")]
    return [tuple(map(each.get, names)) for each in known]


@pytest.mark.tier("release")
def test_each_event_is_recorded_once_by_the_node_that_received_it(machines, tmp_path):
    n1, n2, n3 = everyone = machines.of("n1 n2 n3")
    logs = {each: tmp_path / f"{each.name}.audit" for each in everyone}

    def start():
        for each in everyone:
            each.start(*options(logs[each]))

    start()
    wait_until_closable(",".join(each.endpoint for each in everyone))
    root = close_cluster(n1)
    for each in everyone:  # a linearizable read makes the node apply the new mode
        assert "header" in call(each, "kv/range", root, key=KEY)[0]
    call(n2, "auth/role/add", root, name='"}, {"user": "eve')
    call(n3, "kv/put", key=KEY)
    for each in everyone:
        each.stop()
    before = {each: events(logs[each], "node", "event", "user", "change") for each in everyone}

    start()  # each node applies its whole log again
    for each in everyone:
        assert "header" in call(each, "kv/range", root, key=KEY)[0]
    for each in everyone:
        each.stop()

    changes = [("n1", "change", "", each) for each in ("AddUser", "ChangeUser", "SetAccess")]
    assert before == {
        n1: [*changes, ("n1", "login", "root", None)],
        n2: [("n2", "change", "root", "SetRole")],
        n3: [("n3", "refusal", "", None)],
    }
    assert {it: events(logs[it], "node", "event", "user", "change") for it in everyone} == before


@pytest.mark.tier("release")
@pytest.mark.parametrize("fault", ["full", "blocked", "absent"])
def test_a_node_with_a_broken_audit_log_serves_warns_and_stops(machines, tmp_path, fault):
    node, path = machines["n1"], tmp_path / "audit/log"
    if fault == "full" and not (path := Path("/dev/full")).exists():
        pytest.skip("the system has no device that is always full")
    if fault == "blocked":
        os.mkfifo(path := tmp_path / "pipe")
    node.serve("--single", *options(path))

    root = close_cluster(node)
    assert "header" in call(node, "kv/put", root, key=KEY)[0]
    expected = ['kvraft_warnings_by_code{code="AUDIT_LOG_INCOMPLETE"} 1']
    expected += [] if fault == "blocked" else ["kvraft_audit_lines_dropped_total 4"]
    until(lambda: all(it in ask(node, "GET", "/metrics", token=root) for it in expected))
    node.stop()
    assert node.exit_status() == 0


def test_no_secret_is_in_a_log_an_error_a_backup_a_file_or_the_process_list(machines, tmp_path):
    node, recovery, wrong, value = machines["n1"], *(secrets.token_hex() for _ in range(3))
    (tmp_path / "recovery").write_text(recovery)
    (tmp_path / "sitecustomize.py").write_text("import logging; logging.basicConfig(level=1)")
    node.environment = {"PYTHONPATH": str(tmp_path)}
    node.serve("--single", "--recovery-token-file", str(tmp_path / "recovery"), *options("stderr"))
    root = close_cluster(node)

    answers = [
        call(node, "auth/authenticate", name="root", password=wrong),
        call(node, "auth/authenticate", name=PASSWORD, password="root"),
        call(node, "auth/authenticate", name="root", password=[PASSWORD]),
        call(node, "auth/user/add", root, name="root", password=PASSWORD),
        call(node, "auth/user/add", root, name="long", password=PASSWORD * 100),
        call(node, "auth/user/changepw", recovery, name="nobody", password=PASSWORD),
        call(node, "auth/user/get", root, name="root"),
        call(node, "kv/put", wrong, key=KEY, value=b64encode(value.encode()).decode()),
        ask(node, "POST", "/v3/auth/authenticate", f'{{"password": "{PASSWORD}" "name"', root),
        ask(node, "GET", "/metrics", token=root),
    ]
    parts = call(node, "maintenance/snapshot", root)
    backup = b"".join(b64decode(each["result"].get("blob", "")) for each in parts)
    process = Path(f"/proc/{node.pid}/cmdline").read_bytes()
    verbose = "INFO:kvraft:"  # the format of the configuration that logs every level
    for sign in (verbose, '"event":"backup"'):
        node.logged(sign)
    node.stop()

    files = b"".join(each.read_bytes() for each in node.data.rglob("*") if each.is_file())
    places = {"answers": repr(answers).encode(), "log": node.log.encode(), "process": process}
    places |= {"backup": backup, "files": files}
    hidden = [each.encode() for each in (PASSWORD, root[-64:], recovery, wrong, value)]
    hidden.append(bytes.fromhex(root[-64:]))
    assert [(name, it) for name, data in places.items() for it in hidden if it in data] == []
    assert b"root" in backup
    assert b"root" in files


def test_changes_of_members_and_leadership_name_their_user(machines, tmp_path):
    file = tmp_path / "audit"
    (absent,) = free_ports(1)
    machines.start("--audit-log", str(file))
    endpoints = machines.endpoints
    wait_until_closable(endpoints)
    with Client(endpoints, timeout=LIMIT_S) as kv:
        kv.access.add_user("olga", roles=["operator"])
        token = kv.access.create_token("olga").secret
    machines.wait_ready()
    with Client(endpoints, token=token, timeout=LIMIT_S) as kv:
        kv.add_members({"n4": f"127.0.0.1:{absent}"})
        kv.remove_member("n4")
        leader = kv.transfer_leadership()
    for each in machines:
        each.stop()

    found = events(file, "user", "outcome", "change", "add_members", "remove_members", "to")
    n4 = [f"n4=127.0.0.1:{absent}"]
    assert [each[2:] for each in found if each[:2] == ("olga", "OK") and any(each[3:])] == [
        ("ChangeMembers", n4, None, None),
        ("ChangeMembers", None, n4, None),
        ("TransferLeadership", None, None, leader),
    ]
