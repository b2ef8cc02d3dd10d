"""The container files agree with the code. tests/containers runs them on an engine."""

import json
import os
import re
import resource
import socket
import subprocess
import sys
import tomllib
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest
import yaml

from kvraft import config
from kvraft_chaos.cluster.topology import NODES, client_link, peer_link, peer_links
from scripts import compose_proxies
from tests.harness.cluster import Cluster
from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.harness.waiting import until
from tests.support.containers.docker_sandbox import has_compose
from tests.support.net.certificate_files import certificates

COMPOSE = yaml.safe_load((ROOT / "docker-compose.yml").read_text(encoding="utf-8"))
SERVICES = COMPOSE["services"]
DOCKERFILE = (ROOT / "Dockerfile").read_text(encoding="utf-8")
HEALTH_CHECK = ROOT / "docker" / "healthcheck.sh"


def environment(service, profiles, project=COMPOSE["name"]):
    """A service's variables with that COMPOSE_PROFILES, as compose reads them."""
    given = SERVICES[service]
    values = {}
    for each in given["env_file"]:
        path, required = (each, True) if isinstance(each, str) else (each["path"], each["required"])
        file = ROOT / path.replace("${COMPOSE_PROFILES:-plain}", profiles or "plain")
        if file.exists() or required:
            lines = file.read_text(encoding="utf-8").splitlines()
            for name, _, value in (line.partition("=") for line in lines if line[0] != "#"):
                asked = re.fullmatch(r"\$\{(\w+):\?(.+)\}", value)
                if asked and asked[1] not in values:
                    raise ValueError(asked[2])
                values[name] = values[asked[1]] if asked else value
    return values | {
        name: value.replace("${COMPOSE_PROJECT_NAME}", project)
        for name, value in given.get("environment", {}).items()
    }


def loaded(node, profiles):
    """The server's own reading of the service's command and environment."""
    verb, *arguments = SERVICES[node]["command"]
    assert verb == "serve"
    values = environment(node, profiles)
    assert "$" not in "".join([*arguments, *values.values()])
    return config.load(arguments, values)


def http_port(node):
    return compose_proxies.client_port(node) + config.HTTP_PORT - config.CLIENT_PORT


@pytest.mark.parametrize("node", NODES)
@pytest.mark.parametrize("profiles", ["", "chaos", "dev"])
def test_only_the_profile_chaos_puts_the_proxies_in_between(node, profiles):
    settings, chaos = loaded(node, profiles), profiles == "chaos"
    assert (settings.name, settings.insecure, settings.rejoin) == (node, True, False)
    assert settings.listen.port == compose_proxies.client_port(node)
    assert settings.peer_listen.port == compose_proxies.peer_port(node)
    assert settings.http_listen == ("0.0.0.0", http_port(node))
    assert node in settings.http_hosts
    client = compose_proxies.client_link_port(node) if chaos else compose_proxies.client_port(node)
    assert settings.advertise == f"127.0.0.1:{client}"
    peers = {name: (address.host, address.port) for name, address in settings.peers.items()}
    assert peers == {name: (name, compose_proxies.peer_port(name)) for name in NODES}
    dialled = ",".join(f"{peer}={address}" for peer, address in settings.dial.items())
    assert dialled == (compose_proxies.dial(node) if chaos else "")
    volume, place = SERVICES[node]["volumes"][0].split(":")
    assert (volume, place) == (node, str(settings.data_dir))


@pytest.mark.parametrize("profiles", ["", "dev", "chaos,dev"])
def test_toxiproxy_is_refused_where_the_nodes_would_not_use_it(profiles):
    with pytest.raises(ValueError, match="set COMPOSE_PROFILES=chaos, without other profiles"):
        environment("toxiproxy", profiles)
    assert environment("toxiproxy", "chaos")


def test_nodes_and_commands_are_told_the_name_of_the_project():
    for node in NODES:
        assert loaded(node, "").cluster == "kvraft"
        assert environment(node, "", "shop")["KVRAFT_CLUSTER"] == "shop"


def test_commands_in_a_container_ask_all_nodes():
    everywhere = ",".join(f"{node}:{compose_proxies.client_port(node)}" for node in NODES)
    assert {environment(node, "")["KVRAFT_ENDPOINTS"] for node in NODES} == {everywhere}


def test_the_list_of_proxies_is_the_generated_one():
    command = [sys.executable, "-m", "scripts.compose_proxies", "--check"]
    done = captured(command, cwd=ROOT)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_list_of_proxies_that_differs_is_reported(tmp_path):
    changed = tmp_path / "proxies.json"
    changed.write_text(compose_proxies.proxies_text().replace("20012", "20099"), encoding="utf-8")
    command = [
        sys.executable,
        "-m",
        "scripts.compose_proxies",
        "--check",
        "--file",
        str(changed),
    ]
    done = captured(command, cwd=ROOT)
    assert done.returncode == 1
    assert "is out of date" in done.stderr


def test_every_directed_link_and_every_client_link_has_a_proxy_of_its_own():
    given = {proxy["name"]: proxy for proxy in json.loads(compose_proxies.PROXIES_FILE.read_text())}
    links = {peer_link(a, b): f"{b}:{compose_proxies.peer_port(b)}" for a, b in peer_links()}
    links |= {client_link(n): f"{n}:{compose_proxies.client_port(n)}" for n in NODES}
    assert {name: proxy["upstream"] for name, proxy in given.items()} == links
    assert len({proxy["listen"] for proxy in given.values()}) == 9
    assert all(proxy["listen"].startswith("0.0.0.0:") for proxy in given.values())


def test_ports_for_clients_are_published_on_this_machine_only():
    for node in NODES:
        ports = [compose_proxies.client_port(node), http_port(node)]
        assert SERVICES[node]["ports"] == [f"127.0.0.1:{port}:{port}" for port in ports]
    ports = [8474, *(compose_proxies.client_link_port(node) for node in NODES)]
    assert SERVICES["toxiproxy"]["ports"] == [f"127.0.0.1:{port}:{port}" for port in ports]


def test_toxiproxy_reads_the_generated_list():
    toxiproxy = SERVICES["toxiproxy"]
    source, target, _mode = toxiproxy["volumes"][0].split(":")
    assert (ROOT / source).resolve() == compose_proxies.PROXIES_FILE
    assert f"-config={target}" in toxiproxy["command"]


@pytest.mark.parametrize("profiles", ["", "chaos", "dev", "chaos,dev"])
def test_compose_reads_the_file_as_these_tests_do(profiles):
    if not has_compose():
        pytest.skip("docker compose is not installed")
    done = captured(
        ["docker", "compose", "config", "--format", "json"],
        cwd=ROOT, env={**os.environ, "COMPOSE_PROFILES": profiles},
    )  # fmt: skip
    if profiles == "chaos,dev":
        assert (done.returncode, "set COMPOSE_PROFILES=chaos" in done.stderr) == (1, True)
        return
    services = json.loads(done.stdout)["services"]
    assert set(services) == {*NODES, *(["toxiproxy"] if profiles == "chaos" else [])}
    for name, service in services.items():
        assert service["environment"] == environment(name, profiles)


def test_the_addresses_in_comments_and_in_the_manual_are_published():
    comments = re.findall(r"^#.*", (ROOT / "docker-compose.yml").read_text("utf-8"), re.MULTILINE)
    blocks = (ROOT / "docs/install.md").read_text("utf-8").split("```")[1::2]
    texts = [*comments, *(block for block in blocks if "docker compose up" in block)]
    published = {port.rpartition(":")[0] for each in SERVICES.values() for port in each["ports"]}
    assert set(re.findall(r"127\.0\.0\.1:\d+", "\n".join(texts))) <= published


def stages():
    return re.split(r"^FROM ", DOCKERFILE, flags=re.MULTILINE)[1:]


def test_the_image_runs_the_command_as_an_unprivileged_user():
    final = stages()[1]
    (user,) = re.findall(r"^USER (\d+):\d+$", final, flags=re.MULTILINE)
    assert int(user) > 0
    assert final.index("USER ") > final.index("COPY ")


def test_every_copied_path_exists_and_is_not_ignored():
    ignored = (ROOT / ".dockerignore").read_text(encoding="utf-8").splitlines()
    assert "*" in ignored
    for line in re.findall(r"^COPY (?!--from)(.*) \S+$", DOCKERFILE, flags=re.MULTILINE):
        for source in line.split():
            assert (ROOT / source).exists(), source
            assert f"!{source}" in ignored, source


def test_the_image_and_the_sdist_have_all_files_of_the_wheel():
    targets = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"][
        "targets"
    ]
    copied = re.findall(r"^COPY (\S+) \1$", DOCKERFILE, flags=re.MULTILINE)
    for package in targets["wheel"]["packages"]:
        assert (ROOT / package).is_dir()
        assert package.startswith(tuple(copied))
        assert f"/{package}".startswith(tuple(targets["sdist"]["include"]))


# -- The health check, as the image runs it


def checked(process, **variables):
    """Run the check for a container that runs this process."""
    command = ["bash", str(HEALTH_CHECK), str(process.pid)]
    return captured(command, timeout=4, env=variables)


def test_the_image_has_the_health_check():
    (words,) = re.findall(r"^HEALTHCHECK .*--timeout=4s .*CMD (.*)$", stages()[1], re.MULTILINE)
    program, script = json.loads(words)
    assert program == "bash"
    assert f"<{HEALTH_CHECK.relative_to(ROOT)} >{script}\n" in stages()[0]
    assert [name for name in SERVICES if "healthcheck" in SERVICES[name]] == ["toxiproxy"]


def test_a_node_is_alive_with_and_without_a_quorum_until_it_hangs(tmp_path):
    with Cluster(tmp_path, http=True, fork=False) as cluster:
        node, *others = cluster.start()
        assert checked(node).returncode == 0
        for other in others:
            other.kill()
            assert checked(other).returncode == 1
        until(lambda: not node.is_ready())
        assert checked(node).returncode == 0
        node.pause()
        hanging = checked(node)
        assert (hanging.returncode, "does not respond" in hanging.stdout) == (1, True)


@pytest.mark.parametrize("server", ["nghttp2", "grpcio"])
def test_a_node_without_http_is_alive_until_it_hangs(tmp_path, server):
    with Cluster(tmp_path, fork=False) as (node, *_):
        node.start(f"--grpc-server={server}")
        node.logged("serving clients")
        assert checked(node).returncode == 0
        if server == "nghttp2":  # the check takes 3 s
            node.pause()
            assert checked(node).returncode == 1


@pytest.mark.parametrize("http", [True, False])
def test_a_node_with_tls_is_alive_without_a_quorum_and_logs_no_failed_handshake(tmp_path, http):
    files = certificates(tmp_path)
    with Cluster(tmp_path, http=http, fork=False) as (node, *_):
        node.start(*(f"--client-tls-{name}={path}" for name, path in files.items()))
        node.logged("serving clients")
        assert checked(node).returncode == 0
        node.stop()
        assert "TLS handshake" not in node.log


@pytest.fixture
def container():
    """Start a process that does nothing, with a given command line."""
    with ExitStack() as processes:

        def run(*words):
            idle = subprocess.Popen(["bash", "-c", "read", *words], stdin=subprocess.PIPE)
            processes.enter_context(idle)  # its input ends with the test, and so does it
            until(Path(f"/proc/{idle.pid}/cmdline").read_bytes, what="the end of exec")
            return idle

        yield run


class Live(BaseHTTPRequestHandler):
    """Answers everything, and remembers it."""

    def do_GET(self):
        self.server.asked.append(self.path)
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def live():
    with ThreadingHTTPServer(("127.0.0.1", 0), Live) as server:
        server.asked = []
        Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def dead_port():
    """A port where nobody answers."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        yield probe.getsockname()[1]


NODE = ["kvraft", "serve", "--name=n1", "--data-dir=/none", "--peers=n1=a:1,n2=b:1,n3=c:1"]


@pytest.mark.parametrize(
    ("flags", "variables", "file"),
    [
        ("--http-listen 0.0.0.0:LIVE --state-mib 9", {}, ""),
        ("--http-listen=127.0.0.1:DEAD --http-l=*:LIVE", {}, ""),
        ("--http-listen=[::ffff:127.0.0.1]:LIVE", {"KVRAFT_HTTP_LISTEN": "127.0.0.1:DEAD"}, ""),
        ("", {"KVRAFT_HTTP_LISTEN": '"localhost:LIVE"'}, ""),
        ("--metrics-listen 0.0.0.0:LIVE --listen 0.0.0.0:DEAD", {}, ""),
        ("--listen *:LIVE --peer-listen *:DEAD", {"KVRAFT_LISTEN": "127.0.0.1:DEAD"}, ""),
        ("--config FILE", {"KVRAFT_LISTEN": "127.0.0.1:LIVE"}, 'listen = "127.0.0.1:DEAD"'),
        ("--config FILE", {}, 'listen = "127.0.0.1:LIVE"\npeer_listen = "127.0.0.1:DEAD"'),
        ("", {"KVRAFT_METRICS_LISTEN": "localhost:LIVE"}, ""),
        ("--config FILE", {}, 'metrics_listen = "127.0.0.1:LIVE"'),
        ("--config FILE", {}, "# http_listen = ':DEAD'\nhttp_listen = '*:LIVE' # all\nname = 'n1'"),
        ("--config=FILE", {"KVRAFT_CONFIG": "/none"}, 'http_listen="127.0.0.1:LIVE"\r\n'),
        ("", {"KVRAFT_CONFIG": "FILE"}, '  http_listen = "127.0.0.1:LIVE"'),
        (
            "--config FILE",
            {"KVRAFT_HTTP_LISTEN": "127.0.0.1:LIVE"},
            'http_listen = "127.0.0.1:DEAD"',
        ),
    ],
)
def test_the_check_asks_where_the_server_would_listen(
    container, live, dead_port, tmp_path, flags, variables, file
):
    file_path = tmp_path / "kvraft.toml"

    def filled(text):
        text = text.replace("LIVE", str(live.server_port)).replace("DEAD", str(dead_port))
        return text.replace("FILE", str(file_path))

    file_path.write_text(filled(file), encoding="utf-8", newline="")
    words = [*NODE, *filled(flags).split()]
    variables = {name: filled(value) for name, value in variables.items()}
    found = config.load(words[2:], variables)
    assert (found.http_listen or found.metrics_listen or found.listen).port == live.server_port
    live.asked.clear()
    assert checked(container(*words), **variables).returncode == 0
    assert live.asked == ["/livez"]


@pytest.mark.parametrize("listener", ["KVRAFT_HTTP_LISTEN", "KVRAFT_LISTEN"])
def test_only_a_container_without_a_node_passes_unasked(container, dead_port, listener):
    elsewhere = {listener: f"127.0.0.1:{dead_port}"}
    refused = checked(container(*NODE), **elsewhere)
    assert (refused.returncode, "refused" in refused.stderr) == (1, True)
    assert checked(container("kvraft", "status", "--watch"), **elsewhere).returncode == 0


def test_an_idle_container_with_the_command_of_a_node_passes(container, dead_port):
    """The service `admin` of the open Compose project is such a container."""
    idle = container("docker-init", "--", "sh", "-c", "exec sleep infinity", "serve")

    assert checked(idle, KVRAFT_LISTEN=f"127.0.0.1:{dead_port}").returncode == 0


def test_the_check_takes_little_processor_time(container, live):
    process, count = container(*NODE, f"--http-listen=127.0.0.1:{live.server_port}"), 20

    def used_s():
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return children.ru_utime + children.ru_stime

    before = used_s()
    for _ in range(count):
        assert checked(process).returncode == 0
    assert (used_s() - before) / count < 0.030
