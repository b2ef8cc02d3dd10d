"""Runs the manual's Docker commands on the engine that `docker` reaches."""

import json
import re
import shutil
import subprocess
from functools import partial
from importlib.metadata import version

import pytest
import yaml

from kvraft.core.format.access_commands import Mode
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft_client import Client
from tests.harness.paths import ROOT
from tests.harness.releases import LAST_RELEASE, commit_of
from tests.harness.waiting import until
from tests.support.containers.docker_sandbox import Sandbox, has_engine
from tests.support.containers.writer_checks import Writer
from tests.support.core.access import with_users
from tests.support.core.backup_files import backup_of
from tests.support.manual import docker_pages as shown

pytestmark = pytest.mark.timeout(1_800)

NODES = ("n1", "n2", "n3")
LIMIT_S = 120.0
"""For nodes on a busy machine."""
(BASE_IMAGE,) = set(re.findall(r"^FROM (\S+)", shown.page("Dockerfile"), re.MULTILINE))
IMAGE, NEXT_IMAGE = shown.BUILD.split()[3], shown.UPGRADE.split()[3]


@pytest.fixture(scope="module")
def image(tmp_path_factory):
    """An image of this checkout. The tests' builds reuse its layers, and the application's."""
    if not has_engine():
        pytest.skip("`docker` reaches no engine, or has no Compose")
    sandbox = Sandbox(tmp_path_factory.mktemp("image"))
    try:
        write_project(sandbox)
        sandbox.type(f"{shown.BUILD}docker compose build app")
        yield sandbox.renamed(IMAGE)
    finally:
        sandbox.close()


@pytest.fixture
def sandbox(image, tmp_path):
    sandbox = Sandbox(tmp_path)
    yield sandbox
    print(sandbox.logs())  # noqa: T201 - pytest shows the logs if the test has failed
    sandbox.close()
    sandbox.as_root(f"chown -R --reference '{tmp_path}' .", image)


def kvraft(sandbox, words, node="admin"):
    return sandbox.run(f"docker compose exec -T {node} kvraft --timeout {LIMIT_S} {words}")


def wait_until_whole(sandbox):
    """Wait until all three nodes vote, and have the same data."""
    kvraft(sandbox, f"status --wait {LIMIT_S}")
    assert len(json.loads(kvraft(sandbox, "hash -o json"))["hashes"]) == len(NODES)


def orders(sandbox):
    return re.findall(r"orders/\d+", kvraft(sandbox, "list --prefix orders/"))


def wait_for_log(sandbox, service, text):
    until(lambda: text in sandbox.run(f"docker compose logs {service}"), LIMIT_S)


# -- docs/compose.md


def write_project(sandbox):
    """Save the page's files. The project also gets a database with a volume."""
    project = yaml.safe_load(shown.PROJECT)
    project["volumes"]["database"] = None
    project["services"]["database"] = {
        "image": BASE_IMAGE,
        "command": ["sleep", "infinity"],
        "init": True,
        "volumes": ["database:/named"],
    }
    sandbox.write("compose.yaml", yaml.safe_dump(project))
    sandbox.write("app.py", shown.APPLICATION)
    # The engine has kvraft's base image already, and need not download another one.
    sandbox.write("Dockerfile", re.sub(r"^FROM \S+", f"FROM {BASE_IMAGE}", shown.APPLICATION_IMAGE))


@pytest.fixture
def shop(sandbox):
    """The page's project after its first start, with the key orders/1."""
    write_project(sandbox)
    sandbox.type(shown.BUILD)
    assert "n3:4379" in sandbox.type(shown.FIRST_START)
    kvraft(sandbox, "put orders/1 paid")
    wait_for_log(sandbox, "app", "seen orders/1")
    return sandbox


def test_the_restore_replaces_the_store_and_keeps_the_volumes_of_other_services(shop):
    database = "docker compose exec -T database"
    shop.write("compose.override.yaml", "services: {database: {volumes: [/anonymous]}}")
    shop.run("docker compose up --detach database")
    shop.run(f"{database} touch /named/rows /anonymous/rows")
    assert "is intact: 2 keys" in shop.type(shown.BACKUP)
    kvraft(shop, "put orders/2 paid")

    shop.type(shown.RESTORE)
    shop.type(shown.AWAIT)

    shop.run(f"{database} ls /named/rows /anonymous/rows")
    wait_until_whole(shop)
    assert orders(shop) == ["orders/1"]
    kvraft(shop, "put orders/3 paid")
    wait_for_log(shop, "app", "seen orders/3")


def test_a_refused_restore_deletes_nothing(shop):
    (shop.folder / "backup.kvraft").write_bytes(backup_of(with_users(Mode.ON)))

    assert "KVRAFT_PEER_TLS_CA" in shop.type(shown.RESTORE, check=False)
    assert orders(shop) == ["orders/1"]


def identities(sandbox):
    """Return the host name and the address of each node."""
    fields = "{{.Config.Hostname}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
    containers = " ".join(f"$(docker compose ps --quiet {node})" for node in NODES)
    lines = sandbox.run(f"docker inspect --format '{fields}' {containers}").splitlines()
    return [line.split() for line in lines]


def test_recreated_containers_restart_unattended_with_all_data(shop):
    before = identities(shop)
    shop.run("docker compose down")
    for _ in NODES:  # other containers take the nodes' addresses
        shop.run("docker compose run --detach database")
    shop.run("docker compose up --detach --wait")
    for old, new in zip(before, identities(shop), strict=True):
        assert set(old).isdisjoint(new)
    wait_until_whole(shop)

    for number, restart in enumerate(
        (
            "docker compose up --detach --wait --force-recreate",
            "docker compose kill n1 n2 n3; docker compose up --detach --wait --force-recreate",
        ),
        start=2,
    ):
        kvraft(shop, f"put orders/{number} paid")
        shop.run(restart)
        wait_until_whole(shop)
    kvraft(shop, "put orders/4 paid")

    shop.run(
        "docker compose down; docker compose up --detach --wait n1 n3 admin"
    )  # a bare majority
    assert orders(shop) == [f"orders/{number}" for number in (1, 2, 3, 4)]


def test_a_lost_volume_is_replaced(shop):
    shop.type(shown.LOST_VOLUME)
    wait_for_log(shop, "n2", "n2 is a full member again")
    wait_until_whole(shop)

    shop.run("docker compose stop n3")
    kvraft(shop, "put orders/2 paid")
    assert orders(shop) == ["orders/1", "orders/2"]


@pytest.fixture
def release():
    """The release whose projects need the upgrade steps of 2.0.0."""
    return "1.0"


@pytest.fixture
def released(tmp_path_factory, release):
    """A checkout of the release."""
    folder = tmp_path_factory.mktemp("release")
    archive = ["git", "archive", "-o", folder / "release.tar", commit_of(release)]
    subprocess.run(archive, cwd=ROOT, check=True)
    subprocess.run(["tar", "-xf", "release.tar"], cwd=folder, check=True)
    return folder


def upgrade_from(release):
    return shown.UPGRADE.replace(IMAGE, f"kvraft:{release}").replace(NEXT_IMAGE, IMAGE)


def start_release(sandbox, released, project, start):
    """Start a project by the release's manual, store orders/1, and return the nodes' disk IDs."""
    commands = shown.blocks((released / shown.COMPOSE).read_text(), "sh")
    del sandbox.environment["COMPOSE_PROJECT_NAME"]  # the project's own files must decide
    sandbox.write("compose.yaml", project)
    sandbox.type(commands[0] + next(each for each in commands if start in each), released)
    kvraft(sandbox, "put orders/1 paid")
    return of_nodes(sandbox, "disk_id")


def of_nodes(sandbox, field):
    kvraft(sandbox, f"status --wait {LIMIT_S}")
    return {it["name"]: it[field] for it in json.loads(kvraft(sandbox, "status -o json"))["nodes"]}


def finish_upgrade(sandbox, release, disks):
    assert "version in use" in sandbox.type(upgrade_from(release))

    assert of_nodes(sandbox, "version") == dict.fromkeys(NODES, version("kvraft"))
    until(lambda: f"version in use: {NEWEST_VERSION}\n" in kvraft(sandbox, "upgrade"), LIMIT_S)
    kvraft(sandbox, "put orders/2 paid")
    sandbox.run("docker compose down; docker compose up --detach --wait")
    wait_until_whole(sandbox)
    assert (orders(sandbox), of_nodes(sandbox, "disk_id")) == (["orders/1", "orders/2"], disks)


def test_the_open_project_of_1_0_is_upgraded(sandbox, release, released):
    project = yaml.safe_load(shown.blocks((released / shown.COMPOSE).read_text(), "yaml")[-1])
    del project["services"]["app"]
    disks = start_release(sandbox, released, yaml.safe_dump(project), "kvraft bootstrap")
    others = sandbox.run("docker compose ps --quiet n2 n3")

    assert "version in use" not in sandbox.type(upgrade_from(release), check=False)
    wait_for_log(sandbox, "n1", "KVRAFT_INSECURE=true")
    assert sandbox.run("docker compose ps --quiet n2 n3") == others
    assert orders(sandbox) == ["orders/1"]

    sandbox.run(r"""sed -i 's/^\( *\)KVRAFT_REJOIN.*/&\n\1KVRAFT_INSECURE: "true"/' compose.yaml""")
    sandbox.type(shown.RECREATE)
    finish_upgrade(sandbox, release, disks)


def test_the_closed_project_of_1_0_is_upgraded_with_the_new_file(sandbox, release, released):
    project = (released / "deploy/compose/compose.yaml").read_text()
    disks = start_release(sandbox, released, project, shown.CLOSED_START)

    sandbox.write("compose.yaml", shown.CLOSED_PROJECT)
    refusal = sandbox.type(upgrade_from(release), check=False)
    assert "KVRAFT_PROJECT" in refusal
    assert "must keep its name" in refusal

    sandbox.write(".env", "KVRAFT_PROJECT=shop\n")
    finish_upgrade(sandbox, release, disks)
    assert "mode: on" in kvraft(sandbox, "access status")


@pytest.mark.parametrize("release", [LAST_RELEASE])
def test_the_closed_project_of_the_last_release_needs_no_step(sandbox, release, released):
    """The project keeps its file, so the new image must serve the file's health check."""
    project = (released / "deploy/compose/compose.yaml").read_text()
    disks = start_release(sandbox, released, project, shown.CLOSED_START)

    finish_upgrade(sandbox, release, disks)
    assert "mode: on" in kvraft(sandbox, "access status")


def test_an_open_cluster_grows_shrinks_and_is_closed(shop, show):
    grow_and_shrink(shop, Writer(shop.start_writer(), show, http=False))

    shop.run(f"docker rm --force {shop.name}-writer")
    shop.write("compose.yaml", shown.CLOSED_PROJECT)
    shop.type(shown.CLOSED_START)

    assert "mode: on" in kvraft(shop, "access status")
    assert orders(shop) == ["orders/1"]


def grow_and_shrink(sandbox, writer):
    def members():
        return [it["role"] for it in json.loads(kvraft(sandbox, "member list -o json"))["members"]]

    with writer.undisturbed("growing"):
        sandbox.type(shown.GROW)
    assert members() == 5 * ["voter"]
    with writer.undisturbed("shrinking"):
        sandbox.type(shown.SHRINK)
    assert members() == 3 * ["voter"]


class TestClosedCluster:
    """The tests share the project of deploy/compose, with the page's application and a writer."""

    @pytest.fixture(scope="class")
    @staticmethod
    def started(image, tmp_path_factory, show):
        sandbox = Sandbox(tmp_path_factory.mktemp("closed"))
        try:
            write_project(sandbox)
            sandbox.write("compose.yaml", shown.CLOSED_PROJECT)
            sandbox.type(shown.BUILD + shown.CLOSED_START)
            sandbox.type(shown.ADD_APPLICATION)
            sandbox.write("compose.override.yaml", shown.CLOSED_APPLICATION)
            sandbox.type(shown.CLOSED_START)
            yield sandbox, Writer(sandbox.start_writer(), show, http=False)
        finally:
            sandbox.close()

    @pytest.fixture
    def shop(self, started):
        yield started[0]
        print(started[0].logs())  # noqa: T201 - pytest shows the logs if the test has failed

    @pytest.fixture
    def writer(self, started):
        return started[1]

    @staticmethod
    def assert_closed(shop):
        wait_until_whole(shop)
        command = "docker compose exec -T --env KVRAFT_TOKEN_FILE= admin kvraft --timeout 60"
        for node in NODES:
            read = f"{command} --endpoints {node}:4379 get orders/1 --serializable"
            assert "UNAUTHENTICATED" in shop.run(read, check=False)
        assert kvraft(shop, "status").count(" on\n") == len(NODES)
        assert shop.run(
            "docker compose exec -T n1 ls /etc/kvraft/setup /etc/kvraft/private -A"
        ) == ("/etc/kvraft/private:\n\n/etc/kvraft/setup:\n")
        assert "recovery-token" not in shop.run("docker compose top n1")

    def test_the_cluster_starts_closed(self, shop):
        self.assert_closed(shop)
        kvraft(shop, "put orders/1 paid")
        wait_for_log(shop, "app", "seen orders/1")
        assert "PERMISSION_DENIED" in shop.run("docker compose run --rm backup list", check=False)

    def test_rotating_tokens(self, shop, writer):
        def tokens():
            return {it["id"]: it["user"] for it in json.loads(listed())["tokens"]}

        listed = partial(kvraft, shop, "token list -o json")
        before = tokens()
        (old,) = (number for number, user in before.items() if user == shop.name)
        with writer.undisturbed("rotating tokens"):
            shop.type(shown.ROTATE_OWN_TOKENS)
            shop.type(shown.ROTATE_TOKEN)
            kvraft(shop, f"token revoke {old}")
        after = tokens()
        assert sorted(after.values()) == sorted(before.values())
        assert after.keys().isdisjoint(before)

    def test_rotating_certificates_and_the_cas(self, shop, writer):
        trusted = "docker compose exec -T n2 cat /etc/kvraft/{client,peer}-tls/ca.crt"
        before = set(shop.run(trusted).split("-----BEGIN")[1:])
        assert "`kvraft-deploy ca add` first" in shop.type(shown.SWITCH_CA, check=False)
        with writer.undisturbed("renewing certificates, and adding CAs"):
            shop.type(shown.RENEW)
            shop.type(shown.ADD_CA)

        shop.run("docker compose restart app")
        writer.application = shop.start_writer()
        with writer.undisturbed("switching to the new CAs"):
            shop.type(shown.SWITCH_CA)
        after = set(shop.run(trusted).split("-----BEGIN")[1:])
        assert (len(before), len(after), before & after) == (2, 2, set())

    def test_a_lost_volume_is_replaced(self, shop, writer):
        with writer.undisturbed("lost volume"):
            shop.type(shown.LOST_VOLUME)
        wait_until_whole(shop)

    def test_growing_and_shrinking(self, shop, writer):
        grow_and_shrink(shop, writer)

    def test_an_upgrade_replaces_every_node(self, shop, writer):
        with writer.undisturbed("upgrade"):
            shop.type(shown.UPGRADE)
        images = shop.run("docker compose ps --format '{{.Image}}' n1 n2 n3").split()
        assert images == len(NODES) * [shop.renamed(NEXT_IMAGE)]

        containers = shop.run("docker compose ps --quiet n1 n2 n3")
        shop.type(shown.CLOSED_START)
        assert shop.run("docker compose ps --quiet n1 n2 n3") == containers

    def test_a_restore_keeps_tls_and_access_control_and_does_not_recur(self, shop, writer):
        kvraft(shop, "put orders/2 paid")
        before = orders(shop)
        with writer.undisturbed("backup"):
            shop.type(shown.BACKUP)
        kvraft(shop, "put orders/3 paid")
        rotated = shop.run("docker compose exec -T admin cat /etc/kvraft/private/admin/token")
        shop.type(shown.ROTATE_OWN_TOKENS)  # so that the backup lacks the present tokens
        shop.run(f"docker rm --force {shop.name}-writer")

        shop.type(shown.RESTORE)
        shop.type(shown.RECOVER)
        shop.type(shown.AWAIT)

        self.assert_closed(shop)
        revived = f"echo {rotated} | docker compose exec -T admin kvraft --token-file /dev/stdin"
        assert "UNAUTHENTICATED" in shop.run(f"{revived} user list", check=False)
        assert orders(shop) == before
        kvraft(shop, "put orders/4 paid")
        wait_for_log(shop, "app", "seen orders/4")
        shop.run("docker compose down")
        shop.type(shown.CLOSED_START)
        assert orders(shop) == [*before, "orders/4"]


# -- docker-compose.yml, as docs/install.md and docs/chaos.md use it


@pytest.fixture
def checkout(sandbox):
    """The Compose files of this checkout."""
    text = shown.page("docker-compose.yml").replace("build: .", f"build: {json.dumps(str(ROOT))}")
    sandbox.write("docker-compose.yml", text)
    shutil.copytree(ROOT / "docker", sandbox.folder / "docker")
    for file in (ROOT / "docker").glob("*.env"):
        sandbox.write(f"docker/{file.name}", file.read_text())
    return sandbox


def test_the_quick_start_serves_clients_on_the_host(checkout):
    status = checkout.type(shown.QUICK_START)
    assert all(endpoint in status for endpoint in ("n1:4379", "n2:4389", "n3:4399"))
    endpoints = checkout.renamed("127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399")
    with Client(endpoints, timeout=LIMIT_S) as kv:
        kv.put("seat/14C", "alice")

    checkout.run("docker compose down")
    checkout.type(shown.QUICK_START)

    with Client(endpoints, timeout=LIMIT_S) as kv:
        assert kv.get("seat/14C").value == b"alice"


def test_the_chaos_run_injects_faults_into_the_containers(checkout):
    proxy = yaml.safe_load(shown.page("docker-compose.yml"))["services"]["toxiproxy"]["image"]
    fetch = f"docker image inspect {proxy} || docker pull {proxy} || echo unavailable"
    if checkout.run(fetch).endswith("unavailable\n"):
        pytest.skip(f"the engine cannot pull {proxy}")
    checkout.type(shown.WITH_PROXIES)

    checkout.type(
        f"{shown.CHAOS_RUN.strip()} --out run --seed 1 --faults isolate-leader,kill,pause"
    )

    faults = (checkout.folder / "run/faults.jsonl").read_text()
    assert "isolate-leader" in faults


# -- docs/install.md


def test_a_container_runs_a_node_on_the_network_and_disk_of_its_machine(sandbox, image):
    settings = 'name = "n1"\nsingle = true\nrejoin = false\nlisten = "127.0.0.1:4379"\n'
    sandbox.write("kvraft.toml", f'{settings}data_dir = "/var/lib/kvraft"\n')
    (sandbox.folder / "kvraft.toml").chmod(0o644)
    build, install, run = shown.ON_A_MACHINE.split("\n", 2)
    sandbox.type(build)
    sandbox.as_root(install.replace("/var/lib/kvraft", "kvraft"), image)
    run, mounts = re.subn(r"--volume /(etc|var/lib)/", '--volume "$PWD"/', run)
    assert mounts == run.count("--volume")
    endpoint = sandbox.renamed("127.0.0.1:4379")

    sandbox.type(run)
    with Client(endpoint, timeout=LIMIT_S) as kv:
        kv.put("seat/14C", "alice")
    sandbox.run(f"docker stop {sandbox.name}; docker rm {sandbox.name}")
    sandbox.type(run)

    with Client(endpoint, timeout=LIMIT_S) as kv:
        assert kv.get("seat/14C").value == b"alice"


def test_the_image_runs_a_trial_store_on_the_volume_of_1_0(sandbox, released):
    def count_start(command):
        sandbox.type(command.replace("docker run", "docker run --detach --name kvraft"))
        with Client(sandbox.renamed("127.0.0.1:4379"), timeout=LIMIT_S) as kv:
            count = kv.update("starts", "value += 1").entry.value
            assert kv.status()[0].problems == ()
        sandbox.run(f"docker rm --force {sandbox.name}")
        return int(count)

    build = shown.ON_A_MACHINE.splitlines()[0]
    old_trial = shown.inline(released / shown.INSTALL)
    sandbox.type(build, released)
    assert count_start(old_trial) == 1

    sandbox.type(build)
    refusal = sandbox.type(old_trial.replace("docker run", "docker run --rm"), check=False)
    assert refusal.splitlines()[-1] == shown.TRIAL

    assert [count_start(shown.TRIAL) for _ in range(2)] == [2, 3]


def test_the_health_check_detects_a_frozen_node(sandbox, image):
    def health():
        return sandbox.run(f"docker inspect -f {{{{.State.Health.Status}}}} {sandbox.name}").strip()

    sandbox.type(f"docker run --detach --name kvraft --env KVRAFT_INSECURE=true {image}")
    until(lambda: health() == "healthy", LIMIT_S)

    sandbox.run(f"docker kill --signal STOP {sandbox.name}")
    until(lambda: health() == "unhealthy", LIMIT_S)
    assert "does not respond" in sandbox.run(f"docker inspect {sandbox.name}")

    sandbox.run(f"docker kill --signal CONT {sandbox.name}")
    until(lambda: health() == "healthy", LIMIT_S)


def test_a_node_and_a_command_of_the_image_compile_no_module(sandbox, image):
    variables = "--env PYTHONVERBOSE=1 --env KVRAFT_INSECURE=true"
    sandbox.type(f"docker run --detach --name kvraft {variables} {image}")

    command = sandbox.run(f"docker exec {sandbox.name} kvraft --timeout {LIMIT_S} put seat/14C bob")

    for output in (command, sandbox.run(f"docker logs {sandbox.name}")):
        loaded = re.findall(r"# code object from '?([^'\s]+)", output)
        assert any("/kvraft/" in file for file in loaded)
        assert [file for file in loaded if not file.endswith(".pyc")] == []


@pytest.mark.parametrize("options", ["--tmpfs /tmp", "", "--init", "--entrypoint sh"])
def test_a_data_directory_without_a_volume_is_refused(sandbox, image, options):
    if "tmpfs" not in options and "overlay" not in sandbox.run("docker info -f {{.Driver}}"):
        pytest.skip("only an overlay file system is recognized as a container's writable layer")
    command = "serve --single --data-dir /tmp/data"
    if "entrypoint" in options:
        command = f"-c 'kvraft {command}; exit'"
    run = f"docker run --name kvraft {options} {image} {command}"

    assert "disposable_data" in sandbox.type(run, check=False)
    assert sandbox.run(f"docker wait {sandbox.name}") == "1\n"
