"""A real node serves its users while strangers hold all that they can, and guess passwords.

The time limits need an otherwise idle machine.
"""

import io
import json
import re
import subprocess
import sys
import urllib.request
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from kvraft.api.monitoring.capacity import RESOURCES
from kvraft_chaos.machine import free_ports
from kvraft_client import Client
from tests.harness.cluster import Cluster
from tests.harness.dependencies import import_or_skip
from tests.harness.waiting import LIMIT_S, own_time, until
from tests.support.processes import stranger_flood
from tests.support.processes.closable import wait_until_closable

pytestmark = [
    pytest.mark.long,
    pytest.mark.exclusive,
    pytest.mark.skipif(sys.platform != "linux", reason="needs the addresses 127.0.0.x"),
]

PROMPT_S = 2.0
FEW_FILES = 320
"""A limit on open files that leaves 64 connections for each of the three listeners."""
PASSWORD = "correct-horse-battery"


@pytest.fixture
def node(tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        yield cluster["n1"]


def prepare(node):
    """Close the cluster, and stop the node so that it forgets the user's password."""
    node.serve("--single")
    node.logged("serving clients")
    wait_until_closable(node.endpoint)
    with node.client() as kv:
        kv.access.add_user("ann", roles="admin")
        kv.access.set_password("ann", PASSWORD)
        token = kv.access.create_token("ann").secret
    with Client(node.endpoint, token=token, timeout=LIMIT_S) as kv:
        kv.access.set_mode("on")
    node.stop()


def start(node, flags, files):
    if files:
        node.command = ("sh", "-c", f'ulimit -n {files} && exec "$@"', "sh", *node.command)
    node.start("--rejoin=false", *flags)
    node.logged("serving metrics")


def tls_flags(folder):
    authority = import_or_skip("trustme").CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    issued = authority.issue_cert("127.0.0.1")
    issued.cert_chain_pems[0].write_to_path(folder / "cert.pem")
    issued.private_key_pem.write_to_path(folder / "key.pem")
    files = [f"--client-tls-{part}={folder / part}.pem" for part in ("cert", "key")]
    return [*files, "--client-tls-auth=none"]


@contextmanager
def flooding(*arguments):
    command = [sys.executable, stranger_flood.__file__, *map(str, arguments)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as flood:
        try:
            assert flood.stdout.readline() == b"holding\n"
            yield
            assert flood.poll() is None
        finally:
            flood.kill()


def fetch(port, path):
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=LIMIT_S) as answer:
        return answer.read().decode()


def lock(kv):
    with kv.lock("jobs/a"):
        pass


def watch(kv):
    with kv.watch("watched") as events:
        kv.put("watched", "new")
        assert next(iter(events)).key == b"watched"


def seconds_of(action):
    began = own_time()
    action()
    return own_time() - began


@pytest.mark.parametrize(
    ("has_tls", "files"),
    [(False, None), (True, None), (True, FEW_FILES)],
    ids=["plain", "tls", "tls-few-files"],
)
def test_a_user_is_served_promptly_among_strangers(node, tmp_path, progress, has_tls, files):
    prepare(node)
    (http, metrics), audit = free_ports(2), tmp_path / "audit"
    flags = [f"--http-listen=127.0.0.1:{http}", f"--metrics-listen=127.0.0.1:{metrics}"]
    start(node, [*flags, f"--audit-log={audit}", *(tls_flags(tmp_path) if has_tls else ())], files)
    authority = str(tmp_path / "ca.pem") if has_tls else ""
    options = {"ca": authority} if has_tls else {}

    def evicted():
        lines = map(json.loads, audit.read_text().splitlines(keepends=True)[:-1])
        return {line["resource"] for line in lines if "resource" in line}

    with ExitStack() as stack:
        stack.enter_context(flooding(node.endpoint.partition(":")[2], http, metrics, authority))
        ports = {f"{port}_connections" for port in ("client", "http", "metrics")}
        until(lambda: evicted() >= (ports if files else {"calls"}), LIMIT_S)
        kv = Client(node.endpoint, user="ann", password=PASSWORD, timeout=LIMIT_S, **options)
        stack.enter_context(kv)
        actions = {
            "login": kv.access.whoami,
            "read": partial(kv.get, "key"),
            "write": partial(kv.put, "key", "value"),
            "lock": partial(lock, kv),
            "watch": partial(watch, kv),
            "backup": partial(kv.snapshot, io.BytesIO()),
            "probe": partial(fetch, metrics, "/readyz"),
        }
        seconds = {name: seconds_of(action) for name, action in actions.items()}
        progress(", ".join(f"{name} {took:.2f} s" for name, took in seconds.items()))

        assert max(seconds.values()) < PROMPT_S, seconds
        assert [each.code for each in kv.status()[0].warnings] == ["STRANGERS_LIMITED"]
        scraped = fetch(metrics, "/metrics")
        assert "\nkvraft_warnings 0.0\n" in scraped
        measured = re.findall(r'_used{resource="(\w+)",scope="(?:node|cluster)"', scraped)
        assert {*measured, "memory_bytes"} == RESOURCES.keys()  # the memory may be unknown
