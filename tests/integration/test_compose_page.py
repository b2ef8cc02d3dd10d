"""Plays docs/compose.md from top to bottom, with processes in the place of containers."""

import os
import re
import tomllib
from pathlib import Path

import pytest
from containers import Docker, docker_compose
from waiting import until

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/compose.md").read_text()
MANUAL = (ROOT / "docs/tls.md").read_text()
LIMIT_S = 60.0

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def shown(language, text=PAGE):
    """Return all blocks of a language, in order."""
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL)


BUILD, FIRST_START, BACKUP, RESTORE, LOST_VOLUME, UPGRADE, OWNER, WITH_TLS = shown("sh")
PROJECT, FOR_RESTORE, FOR_TLS = shown("yaml")
(APPLICATION,) = shown("python")
(IMAGE,) = shown("dockerfile")


@pytest.fixture
def project(tmp_path):
    files = {"compose.yaml": PROJECT, "restore.yaml": FOR_RESTORE, "tls.yaml": FOR_TLS}
    for name, text in {**files, "app.py": APPLICATION}.items():
        (tmp_path / name).write_text(text)
    return tmp_path


def test_the_image_of_the_application_finds_the_client():
    made = (ROOT / "Dockerfile").read_text()
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    tag = ".".join(project["version"].split(".")[:2])
    assert BUILD.split()[3] == f"kvraft:{tag}"
    assert f"\nCOPY --from=kvraft:{tag} /opt/kvraft/wheels /wheels\n" in IMAGE
    assert "cp -r /wheels /opt/kvraft/wheels\n" in made
    assert "COPY --from=build /opt/kvraft /opt/kvraft\n" in made


@pytest.mark.parametrize("further", ["restore.yaml", "tls.yaml"])
def test_compose_takes_the_files(project, further):
    (project / "Dockerfile").write_text(IMAGE)
    files = ["--file", "compose.yaml", "--file", further]
    done = docker_compose(*files, "config", "--quiet", folder=project)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.fixture
def docker(project):
    made = Docker(project, ["n1", "n2", "n3"], [4379, 4380, 4381])
    yield made
    made.close()


def test_the_page(docker):
    def typed(text):
        return docker.type(text.replace("/path/to/kvraft", str(ROOT)))

    def kvraft(words):
        return typed(f"docker compose exec n1 kvraft {words}")

    typed(BUILD)
    assert "follower" in typed(FIRST_START)
    until(lambda: "start number 1" in docker.log("app"), LIMIT_S)
    kvraft("put orders/1 paid")
    until(lambda: "seen orders/1" in docker.log("app"), LIMIT_S)

    assert "/backup.kvraft is intact: 2 keys" in typed(BACKUP)
    typed(LOST_VOLUME)
    until(lambda: "n2 is a full member again" in docker.log("n2"), LIMIT_S)
    assert "version in use" in typed(UPGRADE)
    kvraft("put orders/2 paid")

    assert "orders/1" in typed(RESTORE)
    assert "orders/2" not in kvraft("list --prefix orders/")

    (script,) = [each for each in shown("sh", MANUAL) if "openssl req" in each]
    script = script.replace("IP:10.0.0.$n", "IP:127.0.0.1")  # here, names of containers are that
    typed(f"mkdir tls && cd tls\n{script}")
    typed(OWNER.replace("sudo ", "").replace("10001", str(os.getuid())))
    typed(WITH_TLS)
    until(lambda: "orders/1" in kvraft("--timeout 60 list --prefix orders/"), LIMIT_S)
