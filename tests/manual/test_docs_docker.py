"""Checks of the manual's Docker commands that need no engine. `make release` runs them."""

import re
import shlex
import tomllib

import pytest
import yaml

from kvraft import config
from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.support.containers.docker_sandbox import Sandbox
from tests.support.manual import docker_pages as shown
from tests.support.manual.doc_examples import blocks
from tests.support.processes.command_line import kvraft

PROJECT = yaml.safe_load(shown.PROJECT)
NODES = ("n1", "n2", "n3")
COMMANDS = (
    *shown.PROCEDURES, shown.QUICK_START, shown.ON_A_MACHINE, shown.TRIAL, shown.WITH_PROXIES,
    shown.CHAOS_RUN,
)  # fmt: skip


def test_every_docker_command_of_the_manual_is_known_to_the_container_tests():
    pages = [ROOT / "README.md", *ROOT.glob("docs/*.md")]
    text = "\n".join(page.read_text() for page in pages if page.name != "kubernetes.md")
    found = re.findall(r"\bdocker (?:build|compose|run|volume) [^`\n]+", text)

    assert found
    assert [line for line in found if not any(line in each for each in COMMANDS)] == []


@pytest.mark.parametrize("node", NODES)
def test_the_server_accepts_the_settings_of_the_project(node):
    service = PROJECT["services"][node]
    variables = service["environment"] | {"KVRAFT_CLUSTER": "shop"}

    settings = config.load([], variables)
    assert (settings.name, settings.rejoin, tuple(settings.peers)) == (node, True, NODES)
    assert settings.insecure
    assert service["volumes"] == [f"{node}:{settings.data_dir}"]


def test_both_projects_require_a_name():
    (name,) = {PROJECT["name"], yaml.safe_load(shown.CLOSED_PROJECT)["name"]}

    assert re.fullmatch(r"\$\{KVRAFT_PROJECT:\?[^}]+\}", name)
    assert "KVRAFT_PROJECT=shop >> .env" in shown.BUILD


def test_the_manual_redirects_backups_and_credentials_only_into_private_files():
    source = r"snapshot save|\.kvraft\b|\.tar\b|token create|openssl rand|kvraft list"
    text = "\n".join(page.read_text() for page in ROOT.glob("docs/**/*.md"))
    found = [
        (line, "umask 077" in command or "> secrets/" in line)  # the directory has mode 700
        for kind in ("sh", "console")
        for block in re.findall(rf"```{kind}\n(.*?)```", text, re.DOTALL)
        for command in re.split(r"(?<![&|\\])\n|(?<=\)) &&", block)
        for line in command.splitlines()
        if re.search(source, line) and re.search(r" > \w+[./]", line)
    ]

    assert len(found) > 15
    assert [line for line, is_private in found if not is_private] == []


def test_the_unpacked_copy_of_a_survivor_is_private(tmp_path):
    """Kubernetes gives the pod's group access to a volume, and tar would restore those modes."""
    rescue = shown.only(blocks(shown.page("docs/kubernetes.md"), "sh"), "survivor.tar")
    volume = "mkdir -m 775 data && install -m 660 /dev/null data/log"
    programs = "kubectl() { tar -C data -c .; }; kvraft() { :; }"

    done = captured(["bash", "-ec", f"umask 022; {volume}; {programs}; {rescue}"], cwd=tmp_path)

    assert done.returncode == 0, done.stderr
    files = "survivor.tar", "survivor", "survivor/log"
    assert [(tmp_path / file).stat().st_mode & 0o077 for file in files] == [0, 0, 0]


def test_only_the_setup_containers_mount_the_keys_of_the_cas_and_the_token_of_the_administrator():
    services = yaml.safe_load(shown.CLOSED_PROJECT)["services"]
    mounts = {name: [it.split(":")[0] for it in each["volumes"]] for name, each in services.items()}

    assert [name for name in mounts if "private" in mounts[name]] == ["certificates", "admin"]


def test_the_archiver_is_optional_and_its_tool_logs_no_backup():
    services = yaml.safe_load(shown.CLOSED_PROJECT)["services"]
    archiver, tool = services["archive"], services["archive-tool"]

    assert f"COMPOSE_PROFILES={archiver['profiles'][0]} " in shown.ARCHIVE_START
    assert archiver["environment"] == services["backup"]["environment"]
    assert (tool["volumes"], tool["logging"]) == (
        [f"{archiver['volumes'][-1]}:ro"],
        {"driver": "none"},
    )
    assert " /archive\n" in shown.page("Dockerfile")  # a new volume takes its mount point's owner


def test_the_commands_in_containers_exist():
    found = re.findall(r"compose exec (?:-T )?\S+ kvraft ([^|>&\n]+)", "\n".join(COMMANDS))

    assert found
    for line in found:
        assert kvraft(*shlex.split(line), "--help").exit_code == 0, line


def test_the_restore_deletes_the_volumes_of_the_nodes_and_no_others():
    (removed,) = re.findall(r"docker volume rm --force (.*) &&", shown.RESTORE)

    assert removed.split() == [f"${{project}}_{node}" for node in NODES]
    assert shown.RESTORE.index("n1 restore --check <") < shown.RESTORE.index("compose rm")
    assert not re.search(r"\b(down|prune)\b|--volumes", "\n".join(COMMANDS))


def test_the_examples_name_the_image_of_this_release():
    project = tomllib.loads(shown.page("pyproject.toml"))["project"]
    tag = ".".join(project["version"].split(".")[:2])

    assert shown.BUILD.split()[3] == f"kvraft:{tag}"
    assert f"--from=kvraft:{tag} " in shown.APPLICATION_IMAGE


@pytest.mark.parametrize("command", ["docker volume rm shop_n1 other_n2", "docker build --tag a ."])
def test_the_container_tests_refuse_to_touch_foreign_objects(tmp_path, monkeypatch, command):
    sandbox = Sandbox(tmp_path)
    monkeypatch.setattr(sandbox, "run", pytest.fail)

    with pytest.raises(AssertionError, match="not renamed"):
        sandbox.type(command)
