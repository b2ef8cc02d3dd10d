"""Machines set up by hand, with any directory, `--peers` and order."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from forked_node import ForkedNode
from waiting import until

from kvraft_chaos.machine import free_ports
from kvraft_client import Client

LIMIT_S = 60.0
"""Limit of waits, for busy machines."""


class Machine:
    """One machine: two ports, a data directory, and at most one node process."""

    def __init__(self, folder: Path, name: str) -> None:
        self.name = name
        client, peer = free_ports(2)
        self.endpoint, self.peer = f"127.0.0.1:{client}", f"127.0.0.1:{peer}"
        self.data = folder / "data"
        self.log_file = folder / "log"
        folder.mkdir(parents=True)
        self.process: subprocess.Popen[bytes] | None = None
        self.environment: dict[str, str] | None = None
        """That of the node; another release has its own (`released`)."""

    def start(self, peers: Sequence["Machine"], *extra: str, name: str | None = None) -> None:
        """Run `kvraft serve` with these members."""
        members = ",".join(f"{each.name}={each.peer}" for each in peers)
        self.serve("--peers", members, *extra, name=name)

    def join(self, member: "Machine", *extra: str) -> None:
        """Run `kvraft serve --join`."""
        self.serve("--join", member.peer, *extra)

    def serve(self, *extra: str, name: str | None = None) -> None:
        """Run `kvraft serve` with its own name, directory and ports."""
        assert self.process is None or self.process.poll() is not None, f"{self.name} runs"
        command = [sys.executable, "-m", "kvraft", "serve", "--name", name or self.name]
        command += ["--data-dir", str(self.data), *extra]
        command += ["--listen", self.endpoint, "--peer-listen", self.peer]
        run = ForkedNode if self.environment is None else subprocess.Popen
        with self.log_file.open("ab") as log:
            self.process = run(command, stdout=log, stderr=log, env=self.environment)

    def stop(self, number: int = signal.SIGTERM) -> None:
        """End the node, if there is one."""
        if self.process is not None:
            self.process.send_signal(number)
            self.process.wait(LIMIT_S)

    def kill(self) -> None:
        """kill -9."""
        self.stop(signal.SIGKILL)

    def ended(self) -> int:
        """Wait for the process to end by itself; return its exit status."""
        assert self.process is not None
        return self.process.wait(LIMIT_S)

    @property
    def log(self) -> str:
        """Everything it has logged so far."""
        return self.log_file.read_text()

    def says(self, *words: str) -> str:
        """Wait for a line with all these words; return it."""

        def found() -> str | None:
            lines = reversed(self.log.splitlines())
            return next((line for line in lines if all(word in line for word in words)), None)

        return until(found, LIMIT_S)

    def client(self, timeout: float = LIMIT_S) -> Client:
        """Return a client of this machine alone."""
        return Client(self.endpoint, timeout=timeout)

    def leads_or_follows(self) -> bool:
        """Whether it takes part in a cluster that has a leader."""
        with self.client(2.0) as kv:
            (status,) = kv.status()
            return bool(status.error is None and status.quorum_reachable)

    def copy_to(self, other: "Machine") -> None:
        """Copy the data directory at one moment, like a snapshot of its volume.

        A running node is suspended meanwhile: a torn copy would be refused as damaged.
        """
        assert self.process is not None
        shutil.rmtree(other.data, ignore_errors=True)
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGSTOP)
            os.waitpid(self.process.pid, os.WUNTRACED)
        shutil.copytree(self.data, other.data)
        self.process.send_signal(signal.SIGCONT)


class Machines(dict[str, Machine]):
    """All machines of a test; their nodes are killed at its end."""

    def __init__(self, folder: Path, names: str) -> None:
        super().__init__((name, Machine(folder / name, name)) for name in names.split())
        self.folder = folder

    def add(self, key: str, name: str) -> Machine:
        """Set up another machine, whose node has the name `name`."""
        machine = Machine(self.folder / key, name)
        self[key] = machine
        return machine

    def of(self, names: str) -> list[Machine]:
        """Return some of them, in order."""
        return [self[name] for name in names.split()]

    def begin(self, *extra: str) -> None:
        """Start a cluster of all, and wait until it serves."""
        for machine in self.values():
            machine.start(list(self.values()), *extra)
        self.serve()

    def serve(self, names: str = "") -> None:
        """Wait until each of these (or all) answers a read that needs a majority."""
        for machine in self.of(names) if names else self.values():
            with machine.client() as kv:
                kv.get("any")

    def end(self) -> None:
        """Kill what runs."""
        for machine in self.values():
            if machine.process is not None and machine.process.poll() is None:
                machine.kill()
