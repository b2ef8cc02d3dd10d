"""Finds or installs the programs that the tests of `make compat` run.

Programs are installed in $KVRAFT_TEST_TOOLS, or else in .tools/compat/, and later runs reuse them.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).resolve().parent
TOOLS = Path(os.environ.get("KVRAFT_TEST_TOOLS") or HERE.parents[1] / ".tools/compat").resolve()
ETCD_RELEASE = "3.7"
"""The tests expect the behavior of this release. go.mod pins the exact version."""
ETCD_PROGRAMS = {
    "etcd": ("go.etcd.io/etcd/server/v3", "--version"),
    "etcdctl": ("go.etcd.io/etcd/etcdctl/v3", "version"),
}
"""The Go package of each program, and the argument that prints its version."""
KUBERNETES = "kubernetes-server=1.34"
PYTHON_PACKAGES = ("patroni[etcd3]==4.1.5", "psycopg2-binary", "etcd3gw==2.8.0", "aetcd==1.0.0")
NODE_PACKAGE = "etcd3@1.1.2"
FOREIGN_VARIABLES = re.compile(r"(ETCD|KVRAFT_|KUBE|PATRONI|PG).*|.*_proxy", re.IGNORECASE)


def require(*programs: str) -> None:
    """Skip the test if a program is not on the PATH. In CI, fail it."""
    if missing := [each for each in programs if shutil.which(each) is None]:
        (pytest.fail if os.environ.get("CI") else pytest.skip)(f"not installed: {missing}")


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


def etcd_program(name: str) -> Path:
    """Return etcd or etcdctl: from $ETCD or $ETCDCTL, from the PATH, or built from source.

    A program on the PATH must be of the expected release. Debian and conda-forge have only 3.4.
    """
    if chosen := os.environ.get(name.upper()):
        found = shutil.which(chosen)
        assert found, f"${name.upper()} is {chosen}, which is not an executable file"
        return Path(found).absolute()
    package, argument = ETCD_PROGRAMS[name]
    for found in filter(None, map(shutil.which, (name, TOOLS / name))):
        if f"version: {ETCD_RELEASE}." in run(found, argument).lower():
            return Path(found)
    return build_go(package, TOOLS / name)


def kubernetes() -> Path:
    """Return the directory with kube-apiserver and kube-controller-manager, from conda-forge."""
    prefix = TOOLS / "kubernetes"
    if not (prefix / "bin/kube-apiserver").exists():
        require("micromamba")
        run("micromamba", "create", "-q", "-y", "-p", prefix, "-c", "conda-forge", KUBERNETES)
    return prefix / "bin"


def python() -> Path:
    """Return the directory with Patroni, and with a Python that has etcd's client libraries.

    The environment is separate because aetcd registers the same protobuf names as kvraft. It uses
    the system's interpreter, which every user may run: Patroni does not run as root.
    """
    programs = TOOLS / "python/bin"
    if not (programs / "patroni").exists():
        run(
            shutil.which("python3", path=os.defpath) or sys.executable,
            "-m",
            "venv",
            programs.parent,
        )
        run(programs / "pip", "install", "-q", *PYTHON_PACKAGES)
    return programs


def node_modules() -> Path:
    require("node", "npm")
    modules = TOOLS / "node/node_modules"
    if not (modules / "etcd3").exists():
        run("npm", "install", "--ignore-scripts", "--prefix", modules.parent, NODE_PACKAGE)
    return modules


def java_libraries() -> Path:
    require("java", "javac", "mvn")
    jars = TOOLS / "java"
    if not any(jars.glob("jetcd-core-*.jar")):
        goal = "dependency:copy-dependencies"
        run("mvn", "-B", "-q", "-f", "libraries/pom.xml", goal, f"-DoutputDirectory={jars}")
    return jars
