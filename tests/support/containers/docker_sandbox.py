"""Runs commands of the manual on a real Docker engine, apart from everything else on it.

Every project, container, volume, image and published port that a command names is renamed. The new
names start with a random prefix, and only objects with that prefix are removed afterwards.
"""

import os
import re
import secrets
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from kvraft_chaos.machine import free_ports
from tests.harness.commands import combined
from tests.harness.paths import ROOT
from tests.support.containers.writer_checks import Application
from tests.support.manual.docker_pages import page

COMMAND_S = 900.0
"""For a command that builds an image on a busy machine."""
PUBLISHED = (4379, 4381, 4389, 4391, 4399, 4401, 8474, 14379, 14389, 14399)


def _succeeds(*words):
    command = ["docker", *words]
    is_installed = shutil.which("docker") is not None
    return is_installed and not subprocess.run(command, check=False, capture_output=True).returncode


def has_compose():
    return _succeeds("compose", "version")


def has_engine():
    """Return whether `docker` has Compose, and reaches an engine."""
    return has_compose() and _succeeds("info")


class Sandbox:
    """A directory with a shell, and a name for all Docker objects that are made in it."""

    def __init__(self, folder):
        self.folder, self.name = folder, f"kvtest{secrets.token_hex(6)}"
        self.ports = dict(zip(PUBLISHED, free_ports(len(PUBLISHED)), strict=True))
        self.environment = {
            **{k: v for k, v in os.environ.items() if not k.startswith(("COMPOSE_", "KVRAFT_"))},
            "COMPOSE_PROJECT_NAME": self.name,
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        }

    def renamed(self, text):
        """Return a command or file of the manual with this sandbox's names and ports."""
        for pattern, replacement in {
            r"\bshop(?=\b|_)": self.name,
            r"\bkvraft(?=:(\d+\.\d+|local)\b)": self.name,  # an image
            r"(--tag|--name|^name:|-v) kvraft\b": rf"\1 {self.name}",
            r"(:/var/lib/kvraft(?: \\\n)? +)kvraft\b": rf"\1{self.name}",  # the image of `run`
            r"127\.0\.0\.1:(\d+)": lambda port: f"127.0.0.1:{self.ports[int(port[1])]}",
        }.items():
            text = re.sub(pattern, replacement, text, flags=re.MULTILINE)
        return text

    def write(self, name, text):
        (self.folder / name).write_text(self.renamed(text))

    def type(self, text, checkout=ROOT, *, check=True):
        """Run commands of the manual, which must all succeed; return their output."""
        text = self.renamed(text)
        for names in re.findall(r"volume rm (?:--force )?([^&\n]*)", text) + re.findall(
            r"--(?:tag|name) (\S+)", text
        ):
            own = (self.name, "${project}_")
            assert all(name.startswith(own) for name in names.split()), f"not renamed: {names}"
        text = text.replace("/path/to/kvraft", shlex.quote(str(checkout)))
        return self.run(text, check=check)

    def run(self, text, *, check=True):
        """Run shell commands as they are; return their output."""
        done = combined(
            ["bash", "-ec", text],
            cwd=self.folder, env=self.environment, stdin=subprocess.DEVNULL, timeout=COMMAND_S,
        )  # fmt: skip
        assert not (check and done.returncode), f"{text}\n{done.stdout}"
        return done.stdout

    def start_writer(self, mode=""):
        """Start steady_writer.py with the settings of the service `app`, or start it again."""
        name, code = (
            f"{self.name}-writer",
            shlex.quote(page("tests/support/containers/steady_writer.py")),
        )
        self.run(f"docker rm --force {name}", check=False)
        command = f"python -c {code} orders/w {mode}"
        self.run(f"docker compose run --detach --no-deps --name {name} app {command}")
        return Application(
            "orders/w",
            lambda: self.run(f"docker logs {name}"),
            lambda code: self.run(f"docker exec {name} python -c {shlex.quote(code)}"),
        )

    def as_root(self, command, image):
        """Run a command on this directory as root, without the need for sudo."""
        mount = f"--volume '{self.folder}:{self.folder}' --workdir '{self.folder}'"
        return self.run(f"docker run --rm --user 0 {mount} --entrypoint env {image} {command}")

    def _own(self, listing):
        return [
            name for name in self.run(f"docker {listing}").split() if name.startswith(self.name)
        ]

    def logs(self):
        """Return the end of each container's log."""
        names = self._own("container ls --all --format '{{.Names}}'")
        return "".join(
            f"-- {name}\n{self.run(f'docker logs --tail 40 {name}', check=False)}" for name in names
        )

    def close(self):
        """Remove all Docker objects of this sandbox."""
        for listing, removal in {
            "container ls --all --format '{{.Names}}'": "container rm --force --volumes",
            "network ls --format '{{.Name}}'": "network rm",
            "volume ls --quiet": "volume rm",
            "image ls --format '{{.Repository}}:{{.Tag}}'": "image rm",
        }.items():
            if names := self._own(listing):
                self.run(f"docker {removal} {' '.join(names)}")
