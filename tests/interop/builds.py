"""Builds the client of each language in a temporary directory."""

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from required_programs import require

HERE = Path(__file__).resolve().parent
JVM_OPTIONS = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
"""Short runs take the least processor time with these options."""
TOOLS = {
    "grpcio-oldest": (),
    "grpcio-newest": (),
    "grpc-go": ("go",),
    "grpc-js": ("node", "npm"),
    "grpc-java-netty": ("java", "javac", "mvn"),
    "grpc-java-okhttp": ("java", "javac", "mvn"),
}
"""The programs that each client needs."""


def missing_tools(client: str) -> list[str]:
    return [tool for tool in TOOLS[client] if shutil.which(tool) is None]


def require_tools(client: str) -> None:
    require(*TOOLS[client])


def _run(folder: Path, *command: str | Path) -> None:
    environment = {"MAVEN_OPTS": " ".join(JVM_OPTIONS), **os.environ}
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def build_go(package: str, folder: Path) -> Path:
    """Compile a package with the versions in go/go.mod; return the program."""
    _run(HERE / "go", "go", "build", "-o", folder / "program", package)
    return folder / "program"


def _python(folder: Path, *, oldest: bool) -> list[str | Path]:
    project = tomllib.loads((HERE.parents[1] / "pyproject.toml").read_text())["project"]
    (allowed,) = (each for each in project["dependencies"] if each.startswith("grpcio>="))
    wanted = allowed.replace(">=", "==") if oldest else allowed
    _run(folder, sys.executable, "-m", "pip", "install", "--no-compile", "--target", ".", wanted)
    shutil.copy(HERE / "python/main.py", folder)
    # An idle channel reads its socket only at this interval. With the default of 5 s, a busy
    # machine can delay the answer to the node's ping until the node closes the connection.
    polling = "GRPC_CLIENT_CHANNEL_BACKUP_POLL_INTERVAL_MS=200"
    return ["env", polling, sys.executable, "-S", folder / "main.py"]  # -S hides our own grpcio


def _node(folder: Path) -> list[str | Path]:
    shutil.copytree(HERE / "node", folder, dirs_exist_ok=True)
    _run(folder, "npm", "ci", "--ignore-scripts")
    return ["node", folder / "main.js"]


def _java(folder: Path, transport: str) -> list[str | Path]:
    path = f"{folder}:{folder}/target/dependency/*"
    shutil.copytree(HERE / "java", folder, dirs_exist_ok=True)
    _run(folder, "mvn", "--batch-mode", "--quiet", "-P", transport, "dependency:copy-dependencies")
    _run(folder, "javac", *(f"-J{each}" for each in JVM_OPTIONS), "-cp", path, "Main.java")
    return ["java", *JVM_OPTIONS, "-cp", path, "Main"]


def build(client: str, folder: Path) -> list[str | Path]:
    """Build a client in an empty directory; return the command that runs it."""
    match client:
        case "grpc-go":
            return [build_go(".", folder)]
        case "grpc-js":
            return _node(folder)
        case "grpc-java-netty" | "grpc-java-okhttp":
            return _java(folder, client.removeprefix("grpc-java-"))
    return _python(folder, oldest=client == "grpcio-oldest")
