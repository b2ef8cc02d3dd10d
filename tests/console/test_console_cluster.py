"""The console of three nodes with TLS and access control, behind nginx, at two widths."""
# ruff: noqa: F811 - tests name the imported fixtures

import json
import re
import threading
from contextlib import contextmanager, suppress

import pytest

from kvraft_chaos.machine import free_ports
from kvraft_client import Client, KvraftError
from tests.harness.cluster import Cluster
from tests.harness.waiting import until
from tests.support.console.console_page import NEEDS_BROWSER, OPENINGS, Console, tab  # noqa: F401 - a fixture
from tests.support.net import nginx
from tests.support.net.certificate_files import certificates

pytestmark = NEEDS_BROWSER
WIDTHS = pytest.mark.parametrize("width", [1400, 390])
PROXY = """
upstream kvraft {{ {servers} }}
server {{
    listen 127.0.0.1:{front};
    location / {{
        proxy_pass https://kvraft;
        proxy_set_header Host $http_host;
        proxy_buffering off;
        proxy_next_upstream error non_idempotent;
    }}
}}
"""


class Closed:
    """A cluster with TLS for its clients, and with access control on."""

    def __init__(self, cluster):
        self.cluster, self.tls = cluster, certificates(cluster.folder)
        self.nodes, self.tokens = self.cluster.nodes, {}

    def start(self):
        files = [f"--client-tls-{name}={self.tls[name]}" for name in ("cert", "key")]
        self.cluster.start(*files, "--client-tls-auth=none", "--rejoin=false")

    def client(self, node=None):
        endpoints = self.cluster.endpoints if node is None else node.endpoint
        return Client(endpoints, ca=self.tls["ca"], token=self.tokens.get("root"), timeout=60)

    def followers(self):
        leader = self.cluster.leader()
        return [node for node in self.nodes if node is not leader]


@pytest.fixture(scope="module")
def closed(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("closed"), http=True, metrics=True) as cluster:
        made = Closed(cluster)
        made.start()
        with made.client() as kv:
            for user, role in {"root": "admin", "vera": "viewer"}.items():
                kv.access.add_user(user, roles=[role])
                made.tokens[user] = kv.access.create_token(user).secret

        def switch_on():
            with made.client() as root, suppress(KvraftError):  # until all nodes have reported
                root.access.set_mode("on")
                return True

        until(switch_on)
        yield made


@pytest.fixture
def console(tab, closed):
    tab.call("Security.setIgnoreCertificateErrors", ignore=True)
    tab.complaints.clear()
    yield Console(tab, closed)
    tab.visit("about:blank")
    assert [each for each in tab.complaints if "Failed to load resource" not in each] == []


def visit(console, origin, fragment, token, width):
    page = console.page
    page.size(width, 900)
    page.visit(f"{origin}/?{next(OPENINGS)}")  # the storage belongs to the origin
    console.shows("Log ", selector="body")
    page.tell(f"sessionStorage.setItem('kvraft-token', '{token}')")
    page.visit(f"{origin}/?{next(OPENINGS)}#{fragment}")


@contextmanager
def writing(closed, node):
    """Write to one node, which is the only one with requests."""
    stop = threading.Event()

    def write():
        with closed.client(node) as kv:
            while not stop.wait(0.02):
                with suppress(KvraftError):
                    kv.put("busy", "")

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def graph(console, number):
    """Return a graph's current value, and the number of its points."""
    tile = f".graphs > div:nth-child({number})"
    value = re.match(r"[\d.]*", console.text(f"{tile} b"))[0]
    path = console.page.tell(f"document.querySelector('{tile} path')?.getAttribute('d')")
    return float(value or 0), len(re.findall("[ML]", path or ""))


def is_busy(console):
    return graph(console, 1)[0] > 3 and graph(console, 3)[0] > 0


def fits(console):
    return console.page.tell("document.documentElement.scrollWidth <= innerWidth")


@WIDTHS
def test_an_idle_follower_shows_the_requests_of_the_cluster(console, closed, width, tmp_path):
    idle, busy = closed.followers()
    with writing(closed, busy):
        for _ in range(2):  # a page that has just been loaded has the earlier samples too
            visit(console, f"https://{idle.http}", "cluster", closed.tokens["vera"], width)
            console.shows("Activity of the cluster")
            at_once = graph(console, 1)[1]
            until(lambda: is_busy(console) and graph(console, 1)[1] >= 3)
        console.page.until("!document.querySelector('.graphs + .note')")
    assert at_once >= 3
    assert fits(console)
    console.page.picture(tmp_path / "graphs.png")


def test_the_graphs_go_on_behind_a_proxy_while_a_node_restarts(console, closed, tmp_path):
    victim, busy = closed.followers()
    front, spare = free_ports(2)
    servers = " ".join(f"server {node.http} max_fails=0;" for node in closed.nodes)
    proxy = PROXY.format(servers=servers, front=front)
    settings = nginx.framed(proxy, tmp_path, spare)
    with nginx.running(settings, tmp_path, spare), writing(closed, busy):
        visit(console, f"http://127.0.0.1:{front}", "cluster", closed.tokens["vera"], 390)
        until(lambda: is_busy(console))
        victim.kill()
        console.shows(f"for lack of a report: {victim.name}.")
        until(lambda: is_busy(console))
        assert fits(console)
        console.page.tell("document.querySelector('.graphs').scrollIntoView({ block: 'center' })")
        console.page.picture(tmp_path / "down.png")
        closed.start()
        console.page.until("!document.querySelector('.graphs + .note')")
        assert until(lambda: is_busy(console))


def test_the_graphs_outlast_a_restart_of_their_node(console, closed, tmp_path):
    victim, busy = closed.followers()
    with writing(closed, busy):
        visit(console, f"https://{victim.http}", "cluster", closed.tokens["vera"], 1400)
        until(lambda: is_busy(console) and graph(console, 1)[1] >= 6)
        victim.kill()
        console.shows("has not responded", selector="#notice")
        before = graph(console, 1)[1]
        closed.start()
        counts = []
        until(lambda: counts.append(graph(console, 1)[1]) or counts[-1] > before)
        until(lambda: is_busy(console))
    assert min(counts) >= min(before, 150)  # samples older than three minutes are dropped
    console.page.picture(tmp_path / "restarted.png")


@WIDTHS
def test_versions_look_different_and_the_restore_dialog_ends(console, closed, width, tmp_path):
    key, origin = f"shop/{width}", f"https://{closed.nodes[0].http}"
    config = {"description": "The settings of the shop, which operators edit by hand", "fee": 0}
    with closed.client() as kv:
        for fee in range(3):
            kv.put(key, json.dumps(config | {"fee": fee}, indent=4))
    visit(console, origin, f"keys?prefix=shop/&key={key}", closed.tokens["root"], width)
    console.page.until("document.querySelectorAll('.version').length === 3")
    summaries = "[...document.querySelectorAll('.version .what')]"
    newest, older, first = console.page.tell(f"{summaries}.map((it) => it.innerText)")

    assert (newest, older) == ('… "fee": 2 }', '… "fee": 1 }')
    assert first.startswith('{ "description": "The settings')
    assert console.page.tell(
        f"{summaries}.slice(0, 2).every((it) => it.scrollWidth <= it.clientWidth)"
    )
    assert fits(console)
    console.page.picture(tmp_path / "versions.png")

    console.page.tell("document.querySelectorAll('.version')[1].click()")
    console.click("Restore this version")
    console.shows(f"Restore {key}?", "replaces the current value", selector="dialog")
    console.click("Restore", "dialog")
    console.shows("The version is restored.", selector="dialog")
    assert console.text("dialog h2") == f"Restore {key}"
    console.page.picture(tmp_path / "restored.png")
    console.go("locks")
    console.page.until("!document.querySelector('dialog')")

    console.go(f"keys?prefix=shop/&key={key}")
    console.click("Delete", ".entry")
    console.shows(f"Delete {key}?", selector="dialog")
    console.go("locks")
    console.page.until("!document.querySelector('dialog')")
    with closed.client() as kv:
        assert json.loads(kv.get(key).value)["fee"] == 1
