"""The container files agree with the code. tests/containers runs them on an engine."""

import json
import os
import re
import sys
import tomllib

import pytest
import yaml

from kvraft import config
from kvraft.config import table
from kvraft_chaos.cluster.topology import NODES, client_link, peer_link, peer_links
from scripts import compose_proxies
from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.support.containers.docker_sandbox import has_compose

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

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
    return compose_proxies.client_port(node) + table.HTTP_PORT - table.CLIENT_PORT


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


def test_nodes_and_commands_use_the_project_name_as_the_cluster_name():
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


def test_the_image_has_the_health_check():
    (words,) = re.findall(r"^HEALTHCHECK .*--timeout=4s .*CMD (.*)$", stages()[1], re.MULTILINE)
    program, script = json.loads(words)
    assert program == "bash"
    assert f"<{HEALTH_CHECK.relative_to(ROOT)} >{script}\n" in stages()[0]
    assert [name for name in SERVICES if "healthcheck" in SERVICES[name]] == ["toxiproxy"]
