"""Builds and starts the Go client in `go_client/`.

A Python client saturates before etcd does, so only a faster client shows a server's own limit.
"""

import shutil
import subprocess
import tempfile
from contextlib import AbstractContextManager
from functools import cache
from pathlib import Path

from benchmarks.client_processes import ClientProcesses, started
from benchmarks.contenders import (
    BESIDE_RANGES,
    CLIENTV3,
    ETCD_PUT,
    ETCD_RANGE,
    ETCD_READ,
    GO_CAS,
    GO_READ,
)
from benchmarks.releases import ROOT

SOURCES = ROOT / "benchmarks" / "go_client"
WORKLOADS = {
    GO_CAS: "cas",
    GO_READ: "read",
    ETCD_PUT: "put",
    ETCD_READ: "read",
    ETCD_RANGE: "range",
    BESIDE_RANGES: "mixed",
}
"""The program's argument for each workload."""


def has_go() -> bool:
    """Return whether the Go toolchain is on the PATH."""
    return shutil.which("go") is not None


@cache
def build(sources: Path = SOURCES) -> Path:
    """Build a Go program once per process, and return its path."""
    program = ROOT / "build" / sources.name
    program.parent.mkdir(exist_ok=True)
    # Another run may be executing the previous build, so replace the file atomically.
    with tempfile.TemporaryDirectory(dir=program.parent) as folder:
        built = Path(folder) / program.name
        subprocess.run(["go", "build", "-buildvcs=false", "-o", built], cwd=sources, check=True)
        return built.replace(program)


def go_client(
    kind: str, workload: str, callers: int, endpoint: str
) -> AbstractContextManager[ClientProcesses]:
    """Start one Go process in which each caller has its own connection to `endpoint`."""
    # A release has the same API as this checkout.
    store = "clientv3" if workload in CLIENTV3 else kind.split(maxsplit=1)[0]
    return started([[str(build()), store, WORKLOADS[workload], str(callers), endpoint]])
