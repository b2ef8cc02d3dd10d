"""The protos and what is generated from them: no drift, clean and importable."""

import importlib
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from scripts.generate_protos import TOOLS_VERSION
from tests.harness.commands import captured, run_python
from tests.harness.paths import ROOT

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

SCRIPT = ROOT / "scripts" / "generate_protos.py"
MODULES = [
    f"kvraft.{path.parent.name}.{path.stem}{suffix}"
    for path in sorted(ROOT.glob("protos/kvraft/*/*.proto"))
    for suffix in ("_pb2", "_pb2_grpc")
]


def check(protos: Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, str(SCRIPT), "--check", "--protos", str(protos)]
    return captured(command)


def test_the_generated_code_is_what_the_protos_say() -> None:
    done = check(ROOT / "protos")
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("module", [name for name in MODULES if re.fullmatch(r".*v1.*_pb2", name)])
def test_go_code_needs_no_option_for_each_file(module: str) -> None:
    """protoc-gen-go refuses a file that does not say which package it belongs to."""
    options = importlib.import_module(module).DESCRIPTOR.GetOptions()
    assert options.go_package == "kvraft/v1;kvraftv1"


@pytest.fixture
def protos(tmp_path: Path) -> Path:
    return Path(shutil.copytree(ROOT / "protos", tmp_path / "protos"))


def test_drift_is_found_in_each_of_its_forms(protos: Path) -> None:
    files = protos / "kvraft" / "v1"
    kv = files / "kv_messages.proto"
    kv.write_text(kv.read_text().replace("bool keys_only = 5;", "bool keys_alone = 5;"))
    (files / "watch.proto").unlink()
    (files / "extra.proto").write_text('syntax = "proto3";\npackage kvraft.v1;\n')
    done = check(protos)
    assert done.returncode == 1
    assert "kvraft/v1/kv_messages_pb2.py: differs from its proto" in done.stderr
    assert "kvraft/v1/watch_pb2.py: its proto is gone" in done.stderr
    assert "kvraft/v1/extra_pb2.pyi: not checked in" in done.stderr


def test_another_generator_is_refused(tmp_path: Path) -> None:
    """Its code would need other versions of the runtime than pyproject.toml requires."""
    fake = tmp_path / "grpcio_tools-1.85.1.dist-info"
    fake.mkdir()
    (fake / "METADATA").write_text("Metadata-Version: 2.1\nName: grpcio-tools\nVersion: 1.85.1\n")
    done = run_python(str(SCRIPT), "--check", env={**os.environ, "PYTHONPATH": str(tmp_path)})
    assert done.returncode == 1
    assert f"needs grpcio-tools=={TOOLS_VERSION}, found 1.85.1" in done.stderr


@pytest.mark.tier("release")
def test_buf_finds_only_a_badly_named_enum_value(protos: Path) -> None:
    """buf comes from npm; skipped where that or its registry cannot be reached."""
    npx = shutil.which("npx")
    if npx is None:
        pytest.skip("buf needs npx, which is not installed")
    error = protos / "kvraft" / "v1" / "error.proto"
    lines = error.read_text().splitlines()
    error.write_text("\n".join([*lines, "enum Bad { BAD_GOOD = 0; }", ""]))
    command = [npx, "--yes", "--package=@bufbuild/buf@1.76.0", "-c", "buf --version && buf lint"]
    done = captured(command, cwd=protos, timeout=150)
    version, *found = done.stdout.splitlines() or [""]
    if version != "1.76.0":
        pytest.skip(f"buf cannot be had from npm: {done.stderr.strip()[-200:]}")
    assert len(found) == 1, found
    assert found[0].startswith(f"kvraft/v1/error.proto:{len(lines) + 1}:")
    assert "_UNSPECIFIED" in found[0]


ROUND_TRIP = f"""
import importlib
for name in {MODULES!r}:
    importlib.import_module(name)
from kvraft.v1 import error_pb2, kv_pb2
sent = kv_pb2.PutRequest(key=b"k", value=b"\\x00\\xff", lease_id=0)
back = kv_pb2.PutRequest.FromString(sent.SerializeToString())
assert back == sent and back.HasField("lease_id") and not back.HasField("ttl_ms")
info = error_pb2.ErrorInfo(reason="R", domain="kvraft", metadata={{"outcome": "UNKNOWN"}})
assert error_pb2.ErrorInfo.FromString(info.SerializeToString()).metadata["outcome"] == "UNKNOWN"
"""


def test_the_generated_code_runs_without_a_warning() -> None:
    """scripts/versions.sh also runs this test with the newest protobuf."""
    done = run_python("-W", "error", "-c", ROUND_TRIP)
    assert (done.returncode, done.stderr) == (0, "")
