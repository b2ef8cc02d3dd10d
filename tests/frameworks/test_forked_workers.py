"""An application uses the store while it is imported; then a real server forks its workers."""

import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kvraft_client.testing import LocalCluster
from tests.harness.cluster import Cluster
from tests.harness.tiers import sampled
from tests.harness.waiting import until

APPLICATION = """
import json, os
from uuid import uuid4

from kvraft_client import Client, ClientClosed, shared
from kvraft_client.idempotency import idempotent
from kvraft_client.idempotency.wsgi import IdempotencyMiddleware
from kvraft_client.settings import Settings

@idempotent("charge", key="order")
def charge(order):
    return uuid4().hex

def is_refused(client):
    try:
        client.get("k")
    except ClientClosed:
        return True
    return False

def handle(environ, start_response):
    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps({
        "pid": os.getpid(),
        "loaded_by": LOADED_BY,
        "checkout": settings["checkout"],
        "cut_off_s": settings.cut_off_s,
        **({} if environ["PATH_INFO"] == "/" else {
            "charge": charge("of a worker"),
            "charge_at_import": charge("at import") == CHARGE,
            "shared_client": shared.runs().kv.update("count", "value += 1").entry.version,
            "inherited_client_is_refused": is_refused(kv),
        }),
    }).encode()]

application = IdempotencyMiddleware(handle, caller=lambda environ: "test")

LOADED_BY = os.getpid()
settings, kv = Settings("shop/"), Client.from_env()
kv.status()
kv.put("k", "v")
CHARGE = charge("at import")
TITLE = settings.get("title", "shop")
"""

SCHEDULER = """
import threading, time

def use_the_store():
    for _ in range(10):
        shared.runs().kv.update("jobs", "value += 1")

threading.Thread(target=use_the_store, daemon=True).start()
time.sleep(0.002)  # the rest of the import: the thread is connecting when the server forks
"""

UWSGI = (
    "uwsgi --virtualenv {prefix} --module shop --need-app --http-socket fd://{fd} --processes 2 "
    "--disable-logging"
)
SERVERS = {
    "uwsgi": f"{UWSGI} --master",
    "uwsgi-enable-threads": f"{UWSGI} --master --enable-threads",
    "uwsgi-threaded-workers": f"{UWSGI} --master --threads 4",
    "uwsgi-no-master": UWSGI,
    "uwsgi-fork-hooks": f"{UWSGI} --master --py-call-uwsgi-fork-hooks",
    "uwsgi-lazy-apps": f"{UWSGI} --master --lazy-apps",
    "gunicorn-preload": "gunicorn --preload --workers 2 --bind fd://{fd} shop:application",
}


class Server:
    """A server that runs the application, on a socket that the test has opened."""

    def __init__(self, command, folder, endpoints, application=APPLICATION):
        (folder / "shop.py").write_text(application)
        self.log = folder / "server.log"
        self._listener = socket.create_server(("127.0.0.1", 0))
        fd = self._listener.fileno()
        program, *words = (each.format(prefix=sys.prefix, fd=fd) for each in command.split())
        variables = {name: each for name, each in os.environ.items() if name != "GRPC_EXPERIMENTS"}
        with self.log.open("w") as log:
            self._process = subprocess.Popen(
                [Path(sys.executable).with_name(program), *words],
                env=variables | {"KVRAFT_ENDPOINTS": endpoints, "HOME": str(folder)},
                cwd=folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log, pass_fds=[fd],
                start_new_session=True,
            )  # fmt: skip

    def ask(self, path="/", key=None):
        with closing(HTTPConnection(*self._listener.getsockname(), timeout=60)) as connection:
            connection.request("POST", path, headers={"Idempotency-Key": key} if key else {})
            response = connection.getresponse()
            body = response.read()
        assert response.status == 200, body
        return json.loads(body)

    def ask_both(self, path="/", accept=lambda _: True):
        """Return an accepted answer of each of the two workers."""
        answers = {}

        def have_both():
            answer = self.ask(path)
            if accept(answer):
                answers[answer["pid"]] = answer
            return len(answers) == 2

        until(have_both)
        return list(answers.values())

    def close(self):
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        self._listener.close()
        sys.stdout.write(self.log.read_text())  # pytest shows it if the test has failed


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Three nodes behind proxies, which can cut clients off."""
    with LocalCluster(tmp_path_factory.mktemp("cluster")) as started:
        yield started


@pytest.fixture
def kv(cluster):
    """A client of the cluster, from which the keys of earlier tests are deleted."""
    with cluster.client(timeout=30) as client:
        for entry in list(client.list("")):
            client.delete(entry.key)
        yield client


@pytest.fixture
def server(request, kv, cluster, tmp_path):
    kv.put("shop/checkout", "on")
    with closing(Server(SERVERS[request.param], tmp_path, cluster.endpoints)) as started:
        yield started


def kill(worker):
    """Kill a worker and wait until it can no longer accept a request."""
    os.kill(worker, signal.SIGKILL)
    until(lambda: not Path(f"/proc/{worker}").exists())


def is_fresh(value):
    return lambda answer: (answer["checkout"], answer["cut_off_s"]) == (value, 0)


@pytest.mark.parametrize("server", sampled(SERVERS, "uwsgi"), indirect=True)
def test_every_worker_follows_the_settings_and_has_its_own_client(server, kv):
    server.ask_both(accept=is_fresh("on"))
    kv.put("shop/checkout", "off")
    server.ask_both(accept=is_fresh("off"))

    first, second = server.ask_both("/store")
    assert first["charge"] == second["charge"]
    assert first["shared_client"] != second["shared_client"]  # no write passed for another's retry
    for each in first, second:
        assert each["charge_at_import"]
        assert each["inherited_client_is_refused"] == (each["pid"] != each["loaded_by"])

    original = server.ask("/store", key="order-1")
    assert [server.ask("/store", key="order-1") for _ in range(5)] == [original] * 5


@pytest.mark.parametrize(
    "server", sampled(["uwsgi", "gunicorn-preload"], "gunicorn-preload"), indirect=True
)
def test_a_replaced_worker_never_passes_old_settings_off_as_fresh(server, kv):
    for turn in map(str, range(3)):
        old = [each["pid"] for each in server.ask_both()]
        kv.put("shop/checkout", turn)
        kill(old[0])
        answers = []
        until(lambda: answers.append(server.ask()) or answers[-1]["pid"] not in old)  # noqa: B023
        assert answers[-1]["checkout"] == turn or answers[-1]["cut_off_s"] > 0
        server.ask_both(accept=is_fresh(turn))


@pytest.mark.tier("release")
@pytest.mark.parametrize("server", ["uwsgi", "gunicorn-preload"], indirect=True)
def test_a_worker_that_starts_during_an_outage_says_that_its_settings_are_old(server, kv, cluster):
    old = [each["pid"] for each in server.ask_both()]
    with cluster.partition(["n1"], ["n2"], ["n3"], clients=True):
        for pid in old:
            kill(pid)
        for answer in server.ask_both(accept=lambda answer: answer["cut_off_s"] > 0):
            assert answer["checkout"] == "on"
    kv.put("shop/checkout", "off")
    server.ask_both(accept=is_fresh("off"))


@pytest.mark.tier("release")
def test_the_master_of_uwsgi_holds_no_lock(tmp_path):
    """The shared cluster still has the locks of killed workers."""
    with Cluster(tmp_path) as cluster, cluster.start().client() as kv:
        kv.put("shop/checkout", "on")
        with closing(Server(SERVERS["uwsgi"], tmp_path, cluster.endpoints)) as server:
            server.ask_both()
            assert list(kv.list_locks()) == []


@pytest.mark.tier("release")
@pytest.mark.parametrize("name", ["uwsgi", "uwsgi-no-master", "uwsgi-fork-hooks"])
def test_a_thread_that_starts_at_import_does_not_break_the_workers(name, kv, cluster, tmp_path):
    kv.put("shop/checkout", "on")
    started = Server(SERVERS[name], tmp_path, cluster.endpoints, APPLICATION + SCHEDULER)
    with closing(started) as server:
        server.ask_both("/store", accept=is_fresh("on"))
        until(lambda: kv.get("jobs") == "10")
        if name == "uwsgi":
            assert "a background thread uses kvraft" in server.log.read_text()
