"""Finds or installs the programs that the tests of `make compat` run.

Programs are installed in $KVRAFT_TEST_TOOLS, or else in .tools/compat/, and later runs reuse them.
"""

import fcntl
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from required_programs import require

HERE = Path(__file__).resolve().parent
TOOLS = Path(os.environ.get("KVRAFT_TEST_TOOLS") or HERE.parents[1] / ".tools/compat").resolve()
ETCD_RELEASE = "3.7"
"""The tests expect the behavior of this release. go.mod pins the exact version."""
ETCD_PROGRAMS = {
    "etcd": ("go.etcd.io/etcd/server/v3", "--version"),
    "etcdctl": ("go.etcd.io/etcd/etcdctl/v3", "version"),
    "etcdutl": ("go.etcd.io/etcd/etcdutl/v3", "version"),
}
"""The Go package of each program, and the argument that prints its version."""
KUBERNETES = "kubernetes-server=1.34"
PYTHON_PACKAGES = ("patroni[etcd3]==4.1.5", "psycopg2-binary", "etcd3gw==2.8.0", "aetcd==1.0.0")
NODE_PACKAGE = "etcd3@1.1.2"
FOREIGN_VARIABLES = re.compile(r"(ETCD|KVRAFT_|KUBE|PATRONI|PG).*|.*_proxy", re.IGNORECASE)


def environment(**added: object) -> dict[str, str]:
    """Return a child's environment, without proxies and without the user's own settings."""
    kept = {name: os.environ[name] for name in os.environ if not FOREIGN_VARIABLES.fullmatch(name)}
    return kept | {name: str(value) for name, value in added.items()}


def run(*command: str | Path) -> str:
    """Run a build tool in this directory, and return its output."""
    done = subprocess.run(command, cwd=HERE, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def build_go(package: str, program: Path) -> Path:
    """Compile a package, such as `./failover`, with the versions in go.mod."""
    require("go")
    run("go", "build", "-o", program, package)
    return program


@contextmanager
def _alone(tool: str) -> Iterator[None]:
    """Keep other test processes from checking or installing a tool during the block."""
    TOOLS.mkdir(parents=True, exist_ok=True)
    with (TOOLS / f"{tool}.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def _installed(tool: str, install: Callable[[Path], object]) -> Path:
    """Return a tool's directory, after calling `install` unless an earlier call has finished."""
    folder = TOOLS / tool
    with _alone(tool):
        if not (folder / ".installed").exists():
            shutil.rmtree(folder, ignore_errors=True)
            install(folder)
            (folder / ".installed").touch()
    return folder


def etcd_program(name: str) -> Path:
    """Return etcd or one of its tools: from a variable such as $ETCD, the PATH, or the source.

    A program on the PATH must be of the expected release. Debian and conda-forge have only 3.4.
    """
    if chosen := os.environ.get(name.upper()):
        found = shutil.which(chosen)
        assert found, f"${name.upper()} is {chosen}, which is not an executable file"
        return Path(found).absolute()
    package, argument = ETCD_PROGRAMS[name]
    with _alone(name):
        for found in filter(None, map(shutil.which, (name, TOOLS / name))):
            if f"version: {ETCD_RELEASE}." in run(found, argument).lower():
                return Path(found)
        return build_go(package, TOOLS / f"{name}.new").replace(TOOLS / name)


def _from_conda_forge(tool: str, package: str) -> Path:
    """Return the directory with a package's programs."""

    def install(prefix: Path) -> None:
        require("micromamba")
        run("micromamba", "create", "-q", "-y", "-p", prefix, "-c", "conda-forge", package)

    return _installed(tool, install) / "bin"


def kubernetes() -> Path:
    """Return the directory with kube-apiserver, kube-controller-manager and kubeadm."""
    return _from_conda_forge("kubernetes", KUBERNETES)


def old_kubernetes() -> Path:
    """Return the same programs of a release that was built with etcd's Go client 3.5.0."""
    return _from_conda_forge("kubernetes-1.23", "kubernetes-server=1.23")


def old_coredns() -> Path:
    """Return a CoreDNS that was built with a prerelease of etcd's Go client 3.5.0."""
    return _from_conda_forge("coredns-1.8.4", "coredns=1.8.4") / "coredns"


def caddy() -> Path:
    """Return Caddy from the PATH, or else from conda-forge."""
    return Path(shutil.which("caddy") or _from_conda_forge("caddy", "caddy=2") / "caddy")


def python() -> Path:
    """Return the directory with Patroni, and with a Python that has etcd's client libraries.

    The environment is separate because aetcd registers the same protobuf names as kvraft. It uses
    the system's interpreter, which every user may run: Patroni does not run as root.
    """

    def install(folder: Path) -> None:
        run(shutil.which("python3", path=os.defpath) or sys.executable, "-m", "venv", folder)
        run(folder / "bin/pip", "install", "-q", *PYTHON_PACKAGES)

    return _installed("python", install) / "bin"


def node_modules() -> Path:
    require("node", "npm")

    def install(folder: Path) -> None:
        run("npm", "install", "--ignore-scripts", "--prefix", folder, NODE_PACKAGE)

    return _installed("node", install) / "node_modules"


def java_libraries() -> Path:
    require("java", "javac", "mvn")

    def install(jars: Path) -> None:
        goal = "dependency:copy-dependencies"
        run("mvn", "-B", "-q", "-f", "libraries/pom.xml", goal, f"-DoutputDirectory={jars}")

    return _installed("java", install)
