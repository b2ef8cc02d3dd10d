"""The programs and services that the parts of `make release` need from the machine.

A test without its program fails only when its part runs, which can be an hour after the start.
For a program that `tests/harness/tools.py` installs on first use, only its installer is listed.
"""

import os
import subprocess
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial

from kvraft_chaos.proxy.toxiproxy_client import find_binary
from tests.harness import releases, tools
from tests.harness.paths import ROOT
from tests.support.console import browser
from tests.support.frameworks import postgres_programs

PROBE_S = 30.0
"""How long Docker or Kubernetes may take to answer."""


@dataclass(frozen=True)
class Prerequisite:
    name: str
    remedy: str
    find: Callable[[], object]
    """Returns a true value if the machine has the prerequisite."""


def programs(remedy: str, *names: str) -> list[Prerequisite]:
    return [Prerequisite(name, remedy, partial(tools.find, name)) for name in names]


def succeeds(*command: str) -> bool:
    try:
        subprocess.run(command, check=True, capture_output=True, timeout=PROBE_S)
    except OSError, subprocess.SubprocessError:
        return False
    return True


def has_kubernetes() -> bool:
    context = os.environ.get("KVRAFT_TEST_KUBE_CONTEXT")
    return bool(context and succeeds("kubectl", "--context", context, "get", "--raw=/readyz"))


def has_system_venv() -> bool:
    return succeeds(tools.system_python(), "-c", "import ensurepip")


def has_last_image() -> bool:
    return bool(os.environ.get("KVRAFT_TEST_LAST_IMAGE"))


FROM_CI = "`.ci/run` installs it"
FROM_SYSTEM = "install the system's package"
CONTAINERS = 'see "Containers" in CONTRIBUTING.md'
HISTORY = Prerequisite(
    "the commits of earlier releases",
    "run `git fetch --unshallow`",
    lambda: all(map(releases.is_in_clone, releases.RELEASES)),
)
HELM = programs("install Helm 4", "helm")
GO = programs("install Go", "go")
MICROMAMBA = programs("install micromamba", "micromamba")
POSTGRESQL = Prerequisite("PostgreSQL", FROM_CI, postgres_programs.find)
TOXIPROXY = Prerequisite(
    "toxiproxy-server",
    "run scripts/install_toxiproxy.sh",
    lambda: find_binary(os.environ, ROOT / ".tools"),
)
OF_SUITES = (
    *programs(FROM_CI, "cc", "curl", "haproxy", "ip", "jq", "nginx", "ping", "ps"),
    *programs(FROM_CI, "prometheus", "promtool", "systemd-analyze"),
    *programs(FROM_SYSTEM, "apt-get", "dpkg-deb", "openssl", "rsync"),
    *programs("install util-linux", "flock", "mount", "nsenter", "setpriv", "setsid", "unshare"),
    *programs("install Node.js", "node", "npm", "npx"),
    *programs("install a JDK and Maven", "java", "javac", "mvn"),
    *GO,
    *HELM,
    *MICROMAMBA,
    HISTORY,
    POSTGRESQL,
    TOXIPROXY,
    Prerequisite("Chromium", FROM_CI, browser.find),
    Prerequisite("the system's python3-venv", FROM_CI, has_system_venv),
    Prerequisite(
        "the right to create namespaces",
        "run as root, or allow unprivileged user namespaces",
        partial(succeeds, "unshare", "--map-root-user", "--net", "--mount", "true"),
    ),
)
OF_LAST_CLIENT = (HISTORY, *MICROMAMBA)
OF_VERSIONS = programs(FROM_CI, "cc")
OF_CONTAINERS = (
    *programs(CONTAINERS, "docker", "kubectl"),
    *GO,
    *HELM,
    HISTORY,
    Prerequisite("a Docker engine", CONTAINERS, partial(succeeds, "docker", "info")),
    Prerequisite("Docker Compose", CONTAINERS, partial(succeeds, "docker", "compose", "version")),
    Prerequisite("a cluster in KVRAFT_TEST_KUBE_CONTEXT", CONTAINERS, has_kubernetes),
    Prerequisite("an image in KVRAFT_TEST_LAST_IMAGE", CONTAINERS, has_last_image),
)


def require(prerequisites: Iterable[Prerequisite]) -> None:
    """Exit with a list of all missing prerequisites, if there are any."""
    missing = [each for each in dict.fromkeys(prerequisites) if not each.find()]
    if missing:
        lines = dict.fromkeys(f"  {each.name}: {each.remedy}" for each in missing)
        sys.exit("\n".join(["The release check cannot start, because the machine lacks:", *lines]))
