"""Builds and starts the load programs, which answer each line of input with a line of JSON."""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any

from kvraft_chaos.cluster.local import HOST
from kvraft_chaos.machine import free_ports
from tests.harness import tools
from tests.harness.cluster import FOREIGN_VARIABLES, Cluster
from tests.harness.paths import ROOT
from tests.harness.releases import environment_of


@cache
def go_program(package: str = "") -> Path:
    """Build go_client or one of its subdirectories, and return the program's path."""
    tools.require("go")
    sources = ROOT / "benchmarks" / "go_client" / package
    program = ROOT / "build" / sources.name
    program.parent.mkdir(exist_ok=True)
    # Another run may be executing the previous build, so replace the file atomically.
    with tempfile.TemporaryDirectory(dir=program.parent) as folder:
        built, variables = Path(folder) / program.name, tools.BUILD_VARIABLES | os.environ
        subprocess.run([*tools.GO_BUILD, "-o", built], cwd=sources, env=variables, check=True)
        return built.replace(program)


def environment(release: str | None) -> dict[str, str]:
    """Return an environment in which these benchmarks import a release, or this code for None."""
    found = environment_of(release)
    found["PYTHONPATH"] += f"{os.pathsep}{ROOT}"
    return {name: found[name] for name in found if not FOREIGN_VARIABLES.fullmatch(name)}


class Program(subprocess.Popen[str]):
    def send(self, *words: object) -> None:
        print(*words, file=self.stdin, flush=True)

    def receive(self) -> Any:
        if not (line := self.stdout.readline()):
            raise RuntimeError(f"a load program exited with status {self.wait()}: {self.args}")
        return json.loads(line)


@contextmanager
def started(cluster: Cluster, command: Sequence[object], **options: Any) -> Iterator[Program]:
    """Run a program during the block. A Python program uses the cluster's release of the client."""
    options |= {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with Program([*map(str, command)], env=environment(cluster.release), **options) as program:
        cluster.reaper.watch(program.pid)
        try:
            yield program
        finally:
            program.kill()


@contextmanager
def relayed(cluster: Cluster, mode: str) -> Iterator[Program]:
    """Put go_client/relay between the nodes, which must not have started yet."""
    for node, port in zip(cluster, free_ports(len(cluster)), strict=True):
        node.relay = f"{HOST}:{port}"
    routes = (f"{node.relay}={node.peer}" for node in cluster)
    with started(cluster, [go_program("relay"), mode, *routes]) as relay:
        relay.receive()
        yield relay


def make_backup(cluster: Cluster, keys: int) -> str:
    """Write a backup with this many keys into the cluster's folder, and return its path."""
    command = [sys.executable, "-m", "benchmarks.loads.bulk", cluster.folder, str(keys)]
    return subprocess.check_output(command, env=environment(cluster.release), text=True).strip()
