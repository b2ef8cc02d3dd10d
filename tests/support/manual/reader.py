"""Follows a page of the manual in a shell, and compares each output with the page."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from kvraft.cli.admin import local_cluster
from kvraft.config.table import CLIENT_PORT, PORT_STEP
from kvraft_chaos.machine import ProcessReaper, free_base_port
from tests.harness.paths import ROOT

SAVED = re.compile(r"\bas\s+`([\w/]+\.py)`")
BLOCK = re.compile(r"(.*?)^```(\w*)\n(.*?)^```", re.MULTILINE | re.DOTALL)
COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)
DEFAULT_PORT = re.compile(r"(?<=127\.0\.0\.1:)4[34]\d\d\b")


def section(page: str, heading: str) -> str:
    """Return the text below a second-level heading."""
    return (ROOT / page).read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]


def shows(shown: str, output: str) -> bool:
    """Return whether the shown lines occur in the output, in order. `...` stands for any text."""
    lines = (" ".join(line.split()) for line in output.splitlines())
    wanted = (" ".join(line.split()) for line in shown.splitlines() if line.strip(" .─"))
    patterns = (".*".join(map(re.escape, line.split("..."))) for line in wanted)
    return all(any(re.fullmatch(pattern, line) for line in lines) for pattern in patterns)


class Reader:
    """A checkout with this environment as its `.venv`, and free ports for the default ports."""

    def __init__(self, folder: Path, reaper: ProcessReaper) -> None:
        self.folder, self._reaper = folder, reaper
        for name in ("scripts", "protos"):
            shutil.copytree(ROOT / name, folder / name)
        shutil.copy(ROOT / "Makefile", folder)
        (folder / "scripts/bootstrap.sh").write_text("#!/bin/sh\n")  # everything is installed
        (folder / ".venv").symlink_to(sys.prefix)
        self._base_port = free_base_port(3, PORT_STEP)
        (data := folder / ".kvraft").mkdir()
        (data / "cluster.json").write_text(json.dumps({"nodes": 3, "base_port": self._base_port}))
        self.cluster = local_cluster.describe(data, 3, self._base_port)
        self.environment = os.environ | {
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "KVRAFT_ENDPOINTS": self.cluster.endpoints,
            "MAKEFLAGS": "--no-print-directory",
            "COLUMNS": "200",
        }
        for name in ("FORCE_COLOR", "TOXIPROXY_URL"):
            self.environment.pop(name, None)

    def with_own_ports(self, text: str) -> str:
        offset = self._base_port - CLIENT_PORT
        text = DEFAULT_PORT.sub(lambda port: str(int(port[0]) + offset), text)
        return re.sub(r"\b8474\b", str(self._base_port + PORT_STEP - 1), text)  # Toxiproxy's API

    def run(self, command: str, status: int = 0) -> str:
        """Run a command that must exit with `status`, and return what a terminal would show."""
        # Linux shares the processors between sessions. In pytest's session, a chaos run would
        # compete with the other test workers, and its verdict could be "too busy".
        with subprocess.Popen(
            ["sh", "-c", command], cwd=self.folder, env=self.environment, start_new_session=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        ) as shell:  # fmt: skip
            try:
                output, _ = shell.communicate()
            finally:
                if shell.returncode is None:  # the test was interrupted
                    os.killpg(shell.pid, signal.SIGKILL)
                processes = *self.cluster.nodes, self.cluster.proxy
                for pid in filter(None, (each.pid() for each in processes)):
                    self._reaper.watch(pid)
        assert shell.returncode == status, f"$ {command}\n{output}"
        return output

    def follow(self, text: str, mask: Callable[[str], str] = str) -> str:
        """Save the programs and run the commands of a text, and return their whole output.

        `mask` removes the parts of an output that differ between runs.
        """
        outputs = []
        for prose, language, block in BLOCK.findall(self.with_own_ports(text)):
            if language == "python":
                (self.folder / SAVED.findall(prose)[-1]).write_text(block)
            for command, shown in COMMAND.findall(block):
                if not command.startswith("pip install"):
                    fails = shown.startswith("kvraft: error:") and "$?" not in command
                    outputs.append(output := self.run(command, status=int(fails)))
                    assert shows(mask(shown), mask(output)), f"$ {command}\n{output}\n{shown=!s}"
        assert outputs, "the text has no command"
        return "".join(outputs)


@contextmanager
def new_reader(parent: Path) -> Iterator[Reader]:
    """Yield a reader in a path with a space, and kill the reader's nodes at the end."""
    with closing(ProcessReaper()) as reaper:
        yield Reader(parent / "a checkout", reaper)
