"""One node with users, reached directly, over TLS or through the manual's nginx."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from kvraft_chaos.machine import free_ports
from kvraft_client import Client
from tests.harness import releases
from tests.harness.cluster import Cluster
from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.support.console.console_page import OPENINGS, Console, script_errors
from tests.support.net import nginx, proxy_settings
from tests.support.net.certificate_files import certificates
from tests.support.processes.closable import wait_until_closable

FRONTS = ("direct", "tls", "nginx", "nginx-tls")
USERS = ("alice", "bob")
"""Each has a role of the same name."""
ALL_KEYS = ("read *", "write *")
NETWORK = (Path(__file__).parent / "network.js").read_text()


@dataclass
class Site:
    front: str
    origin: str
    cluster: Cluster
    kv: Client
    """The administrator's client."""
    tokens: dict[str, str]


@contextmanager
def site_behind(front: str, folder: Path, release: str | None = None) -> Iterator[Site]:
    """Run a node of this code, which serves the console of `release` if that is given."""
    tls = certificates(folder) if front.endswith("tls") else {}
    options = [f"--client-tls-{name}={tls[name]}" for name in ("cert", "key") if tls]
    options += ["--client-tls-auth=none"] if tls else []
    environment = {"PYTHONPATH": str(_console_of(release, folder))} if release else {}
    trust = {"ca": tls["ca"]} if tls else {}
    with ExitStack() as stack:
        cluster = Cluster(
            folder, 1, http=True, metrics=True, environment=environment, fork=not release
        )
        stack.enter_context(cluster).start(*options)
        wait_until_closable(cluster.endpoints, **trust)
        with cluster.client(**trust) as anybody:
            for user in USERS:
                anybody.access.set_role(user, ALL_KEYS)
                anybody.access.add_user(user, roles=[user])
            anybody.access.add_user("root", roles=["admin"])
            tokens = {it: anybody.access.create_token(it).secret for it in (*USERS, "root")}
        kv = stack.enter_context(cluster.client(token=tokens["root"], **trust))
        kv.access.set_mode("on")
        address = cluster[0].http
        if front.startswith("nginx"):
            address = stack.enter_context(_nginx(address, folder, tls))
        yield Site(front, f"{'https' if tls else 'http'}://{address}", cluster, kv, tokens)


def _console_of(release: str, folder: Path) -> Path:
    archive = folder / "console.zip"  # Python imports from the archive
    tree = f"{releases.commit_of(release)}:console"
    captured(["git", "-C", ROOT, "archive", "-o", archive, tree], check=True)
    return archive


@contextmanager
def _nginx(node: str, folder: Path, tls: dict[str, str]) -> Iterator[str]:
    """With `tls`, both the browser's and nginx's connections are encrypted."""
    port, spare = free_ports(2)
    shown = proxy_settings.with_nodes(proxy_settings.NGINX_HTTP, [node] * 3)
    listen = f"listen 127.0.0.1:{port}"
    if tls:
        listen += f" ssl; ssl_certificate {tls['cert']}; ssl_certificate_key {tls['key']}"
        shown = proxy_settings.replaced(shown, "http://kvraft", "https://kvraft")
    shown = proxy_settings.replaced(shown, "listen 80", listen)
    with nginx.running(nginx.framed(shown, folder, spare), folder, spare):
        yield f"127.0.0.1:{port}"


class Visitor(Console):
    """The console of a site. Its page has the object `network` of network.js."""

    def __init__(self, page, site):
        super().__init__(page, site.cluster)
        self.site = site
        page.call("Security.setIgnoreCertificateErrors", ignore=True)

    def open(self, fragment, user="alice"):
        """Start afresh, without drafts, as a user who has logged in."""
        login = f"sessionStorage.setItem('kvraft-token', '{self.site.tokens[user]}')"
        self._load(f"sessionStorage.clear(); {login}", fragment)

    def reload(self):
        self._load("", self.page.tell("location.hash")[1:])

    def _load(self, preparation, fragment):
        source = f"{preparation};\n{NETWORK}"
        script = self.page.call("Page.addScriptToEvaluateOnNewDocument", source=source)
        query = f"?{next(OPENINGS)}"
        self.page.visit(f"{self.site.origin}/{query}#{fragment}")
        self.page.until(f"location.search === '{query}' && !!document.querySelector('#views a')")
        self.page.call("Page.removeScriptToEvaluateOnNewDocument", **script)

    def refresh(self):
        """Make the page poll at once, and wait until it has heard who the user is."""
        self._wake_until(f"network.identified > {self.page.tell('network.asked')}")

    def _wake_until(self, expression):
        """The page ignores a wake-up during a poll, so repeat it whenever no request is open."""
        self.page.until(f"({expression}) || (network.open === 0 && network.wake(), false)")

    def log_in_as(self, user):
        """End the login without a logout, as a changed password does, and log in again."""
        self.page.tell("sessionStorage.setItem('kvraft-token', 'kvr_ended')")
        self._wake_until("!!document.querySelector('.login')")
        self.click("Use a token")
        self.fill("secret", self.site.tokens[user])
        self.page.press("Enter")
        self.page.until(f"document.querySelector('#session span')?.innerText === '{user}'")

    def disturb(self, **plan):
        """Plan the fate of the next write, as network.js describes."""
        self.page.tell(f"network.plan = {json.dumps(plan)}")

    def release(self):
        """Let the write that is held go on."""
        self.page.until("!!network.release")
        self.page.tell("network.release()")

    def typed(self):
        """Return the text in the editor, or None if no editor is open."""
        return self.page.tell("document.getElementById('mine')?.value")

    def everything(self):
        """Return all text of the page, including that in fields."""
        fields = "[...document.querySelectorAll('input, textarea')].map((it) => it.value)"
        return self.page.tell(f"[document.body.innerText, ...{fields}].join()")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with site_behind("direct", tmp_path_factory.mktemp("site")) as site:
        yield site


@pytest.fixture
def kv(site):
    return site.kv


@pytest.fixture
def console(tab, site):
    """The console of a site on which alice may read and write all keys."""
    site.kv.access.set_role("alice", ALL_KEYS)
    tab.complaints.clear()
    tab.size(1280, 800)
    yield Visitor(tab, site)
    assert script_errors(tab) == []
