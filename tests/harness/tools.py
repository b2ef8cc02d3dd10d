"""Installs the outside programs that tests and benchmarks run, each on its first use.

`python -m tests.harness.tools` installs those of CI ahead of time, and may run beside the tests.
The programs stay in $KVRAFT_TEST_TOOLS, or else in .tools/, until their recipes or sources change.
"""

import fcntl
import os
import shutil
import subprocess
import sys
import time
import tomllib
from functools import cache
from hashlib import sha256
from pathlib import Path
from unittest import SkipTest

TESTS = Path(__file__).resolve().parents[1]
TOOLS = Path(os.environ.get("KVRAFT_TEST_TOOLS") or TESTS.parent / ".tools").resolve()
JVM_OPTIONS = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
"""Short runs take the least processor time with these options."""
BUILD_VARIABLES = {"CGO_ENABLED": "0", "GOGC": "400", "MAVEN_OPTS": " ".join(JVM_OPTIONS)}
GO_FLAGS = ("-buildvcs=false", "-gcflags=all=-dwarf=false", "-ldflags=-s")
GO_BUILD = ("go", "build", *GO_FLAGS)
UNOPTIMIZED = [
    f"-gcflags={host}/...=-N -l -dwarf=false" for host in ("github.com", "google.golang.org")
]
"""Libraries compile faster with these flags. etcd is optimized, because benchmarks measure it."""
MAVEN = ("mvn", "-B", "-q", "enforcer:enforce", "dependency:copy-dependencies")
PIP = ("-m", "pip", "install", "-q")
GRPC_CLIENTS = (
    *("grpcio-oldest", "grpcio-newest", "grpc-go", "grpc-js"),
    *("grpc-java-netty", "grpc-java-okhttp"),
)
OLDEST_GRPCIO = "1.84.0"
"""The oldest release with a wheel for Python 3.15."""
REFERENCE_CLIENTS = ("go", "typescript")
OLD_ETCD_CLIENTS = ("3.4", "3.5.0")
OLD_PATRONIS = ("3.0.2", "4.1.1")


def find(program: str) -> str | None:
    return shutil.which(program) or shutil.which(program, path="/usr/sbin:/usr/local/sbin")


def require(program: str) -> Path:
    """Return a program of the system; skip the test if the program is missing."""
    if found := find(program):
        return Path(found).absolute()
    raise SkipTest(f"{program} is not installed")


@cache
def _installed(
    name: str,
    *commands: tuple[str, ...],
    sources: tuple[str, ...] = (),
    trees: tuple[str, ...] = (),
) -> Path:
    """Return a directory with copies of `sources` and `trees`, in which the commands have run.

    `sources` are glob patterns below tests/. `trees` are directories of the repository, whose
    contents are copied with their subdirectories.
    """
    folder = TOOLS / name
    files = sorted(each for pattern in sources for each in TESTS.glob(pattern) if each.is_file())
    nested = sorted(it for each in trees for it in (TESTS.parent / each).rglob("*") if it.is_file())
    recipe = sha256(repr((commands, [each.read_bytes() for each in files + nested])).encode())
    stamp = folder / f".installed-{recipe.hexdigest()}"
    TOOLS.mkdir(parents=True, exist_ok=True)
    with (TOOLS / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists():
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            for file in files:
                shutil.copy(file, folder)
            for tree in trees:
                shutil.copytree(TESTS.parent / tree, folder, dirs_exist_ok=True)
            for program, *words in commands:
                options = {"cwd": folder, "env": BUILD_VARIABLES | os.environ}
                subprocess.run([require(program), *words], check=True, **options)
            stamp.touch()
    return folder


def _go(name: str, sources: tuple[str, ...], *arguments: str) -> Path:
    return _installed(name, (*GO_BUILD, "-o", name, *arguments), sources=sources) / name


def _conda_forge(name: str, package: str) -> Path:
    prefix = TOOLS / name / "prefix"
    _installed(
        name, ("micromamba", "create", "-qy", "-p", str(prefix), "-c", "conda-forge", package)
    )
    return prefix / "bin"


def _etcd_program(name: str, module: str) -> Path:
    """Return the program in a variable such as $ETCD, or else the version in compat/go.mod."""
    if chosen := os.environ.get(name.upper()):
        assert shutil.which(chosen), f"${name.upper()} is {chosen}, which is not an executable file"
        return require(chosen)
    return _go(name, ("compat/go.*",), f"go.etcd.io/etcd/{module}/v3")


def etcd() -> Path:
    return _etcd_program("etcd", "server")


def _packaged(name: str, package: str) -> Path:
    """Return the directory with the programs of a system package, without starting its service."""
    unpack = "sh", "-c", f"dpkg-deb -x {package}_*.deb ."
    return _installed(name, ("apt-get", "-qq", "download", package), unpack) / "usr/bin"


def old_etcd() -> Path:
    """Return the system's packaged etcd, which is 3.4 in Debian 12."""
    return _packaged("old-etcd", "etcd-server") / "etcd"


def etcdctl() -> Path:
    return _etcd_program("etcdctl", "etcdctl")


def old_etcdctl() -> Path:
    return _packaged("old-etcdctl", "etcd-client") / "etcdctl"


def etcdutl() -> Path:
    return _etcd_program("etcdutl", "etcdutl")


def etcd_client(name: str) -> Path:
    """Return the Go program in a directory of tests/compat, such as `failover`."""
    return _go(name, ("compat/go.*", f"compat/{name}/*.go"))


def old_etcd_client(release: str) -> Path:
    return _go(f"etcd-client-{release}", (f"compat/old_clients/{release}/*",), *UNOPTIMIZED)


def grpcurl() -> Path:
    package = "github.com/fullstorydev/grpcurl/cmd/grpcurl"
    return _go("grpcurl", ("interop/go/go.*",), *UNOPTIMIZED, package)


def kubernetes(release: str = "1.34") -> Path:
    """Return the directory with kube-apiserver, kube-controller-manager and kubeadm."""
    return _conda_forge(f"kubernetes-{release}", f"kubernetes-server={release}")


def old_coredns() -> Path:
    """Return a CoreDNS that was built with a prerelease of etcd's Go client 3.5.0."""
    return _conda_forge("coredns", "coredns=1.8.4") / "coredns"


def caddy() -> Path:
    return _conda_forge("caddy", "caddy=2") / "caddy"


def protoc() -> Path:
    """Return a protoc that generates Java, unlike that of grpcio-tools."""
    return _conda_forge("protoc", "libprotobuf") / "protoc"


def current_nginx() -> Path:
    """Return an nginx that reuses upstream connections by default, unlike that of Debian 12."""
    return _conda_forge("nginx", "nginx>=1.30").with_name("sbin") / "nginx"


def old_python() -> Path:
    """Return the oldest Python of the releases before 2.0."""
    return _conda_forge("python-3.11", "python=3.11") / "python"


def python_packages(python: Path, pins: tuple[str, ...]) -> Path:
    """Return a directory with these packages, for the PYTHONPATH of this interpreter."""
    found = str(python.resolve())
    name = f"packages-{sha256(repr((found, pins)).encode()).hexdigest()[:12]}"
    return _installed(name, (found, *PIP, "--no-compile", "--target=.", *pins))


def system_python() -> str:
    return shutil.which("python3", path=os.defpath) or sys.executable


def patroni() -> Path:
    """Return the directory with Patroni, and with a Python that has etcd's client libraries.

    The environment is separate because aetcd registers the same protobuf names as kvraft. It uses
    the system's interpreter, which every user may run: Patroni does not run as root.
    """
    programs = TOOLS / "patroni/bin"
    packages = "patroni[etcd3]==4.1.6", "psycopg2-binary", "etcd3gw==2.8.0", "aetcd==1.0.0"
    create = system_python(), "-m", "venv", "."
    _installed("patroni", create, (str(programs / "python"), *PIP, *packages))
    return programs


def old_patroni(release: str) -> list[str | Path]:
    """Return the command of a Python that imports one of OLD_PATRONIS."""
    python = patroni() / "python"
    install = str(python), *PIP, "--no-deps", "--target=.", f"patroni=={release}", "six"
    return ["env", f"PYTHONPATH={_installed(f'patroni-{release}', install)}", python]


def _java(name: str, folder: str, main: str, *maven_options: str) -> list[str | Path]:
    javac = "javac", *(f"-J{each}" for each in JVM_OPTIONS), "-cp", "jars/*", f"{main}.java"
    maven = *MAVEN, "-DoutputDirectory=jars", *maven_options
    sources = f"{folder}/pom.xml", f"{folder}/{main}.java"
    built = _installed(name, maven, javac, sources=sources)
    return [require("java"), *JVM_OPTIONS, "-cp", f"{built}:{built}/jars/*", main]


def etcd_library(name: str) -> list[str | Path]:
    """Return the command that runs a program of tests/compat/libraries."""
    match name:
        case "etcd3":
            install = (
                "npm",
                "install",
                "--ignore-scripts",
                "--no-audit",
                "--prefix=.",
                "etcd3@1.1.2",
            )
            folder = _installed(name, install, sources=("compat/libraries/*.js",))
            return [require("node"), folder / "with_etcd3.js"]
        case "jetcd":
            return _java(name, "compat/libraries", "WithJetcd")
    return [patroni() / "python", TESTS / f"compat/libraries/with_{name}.py"]


def grpc_client(name: str) -> list[str | Path]:
    """Return the command that runs one of GRPC_CLIENTS, whose sources are in tests/interop."""
    match name:
        case "grpc-go":
            return [_go(name, ("interop/go/*",), *UNOPTIMIZED)]
        case "grpc-js":
            install = "npm", "ci", "--ignore-scripts", "--no-audit"
            folder = _installed(name, install, sources=("interop/node/*",))
            return [require("node"), folder / "main.js"]
        case "grpc-java-netty" | "grpc-java-okhttp":
            return _java(name, "interop/java", "Main", "-P", name.removeprefix("grpc-java-"))
    project = tomllib.loads((TESTS.parent / "pyproject.toml").read_text())["project"]
    (allowed,) = (each for each in project["dependencies"] if each.startswith("grpcio>="))
    wanted = f"grpcio=={OLDEST_GRPCIO}" if name == "grpcio-oldest" else allowed
    python = f"{sys.prefix}/bin/python"  # sys.executable has several names, which change the recipe
    install = python, *PIP, "--no-compile", "--target=.", wanted
    folder = _installed(name, install, sources=("interop/python/*",))
    # An idle channel reads its socket only at this interval. With the default of 5 s, a busy
    # machine can delay the answer to the node's ping until the node closes the connection.
    polling = "GRPC_CLIENT_CHANNEL_BACKUP_POLL_INTERVAL_MS=200"
    return ["env", polling, sys.executable, "-S", folder / "main.py"]  # -S hides our own grpcio


def reference_client(language: str) -> Path:
    """Return the directory in which one of REFERENCE_CLIENTS is built, with its programs.

    The Go client has the library versions of compat/go.mod, so that etcd's build saves it time.
    """
    if language == "go":
        install = *GO_BUILD, "-o", "bin/", "tool"
        outputs, build = "--go_out=. --go-grpc_out=.", (*GO_BUILD, "-o", "bin/", "./...")
    else:
        install = "npm", "ci", "--ignore-scripts", "--no-audit"
        outputs = "--es_out=. --es_opt=target=ts,import_extension=js"
        build = "npm", "run", "--silent", "build"
    protoc = f'PATH=bin:node_modules/.bin:$PATH "$0" -m grpc_tools.protoc -I. {outputs}'
    generate = "sh", "-c", f"{protoc} kvraft/v1/*.proto", f"{sys.prefix}/bin/python"
    trees = "protos", f"docs/examples/{language}", f"tests/interop/reference/{language}"
    return _installed(f"reference-{language}", install, generate, build, trees=trees)


def reference_program(language: str, name: str) -> list[str | Path]:
    """Return the command that runs a program of a reference client, such as `seats`."""
    folder = reference_client(language)
    return [folder / "bin" / name] if language == "go" else ["node", folder / f"dist/{name}.js"]


def main() -> int:
    """Install the tools of CI, and return 1 if any cannot be installed."""
    status = 0
    for install, *arguments in (
        *zip((etcd, etcdctl, current_nginx)),
        (grpc_client, "grpc-js"),
        *((reference_client, language) for language in REFERENCE_CLIENTS),
    ):
        began = time.monotonic()
        try:
            install(*arguments)
            result = f"({time.monotonic() - began:.0f} s)"
        except (SkipTest, subprocess.CalledProcessError) as error:
            status, result = 1, f"FAILED: {error}"
        print(install.__name__, *arguments, result, flush=True)  # noqa: T201
    return status


if __name__ == "__main__":
    sys.exit(main())
