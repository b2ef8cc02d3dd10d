"""An older release's state machine, run alongside the current one."""

import importlib
import re
import sys
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from zlib import crc32

from kvraft.core.format.results import Result
from kvraft.core.machine import StateMachine
from kvraft_sim.cluster.applied_log import AppliedLog


class Release:
    """The `kvraft.core` package of an older release, imported alongside the current version."""

    def __init__(self, source: Path) -> None:
        """Import the release from `source`, the directory that contains its `kvraft` package."""
        core = source / "kvraft" / "core"
        files = [file.relative_to(core) for file in core.rglob("*.py")]
        if not files:
            raise FileNotFoundError(f"{source} contains no kvraft/core")
        # Python caches modules by name, so each source directory needs its own package name.
        alias = f"kvraft_released_{crc32(bytes(source.resolve())):08x}"
        with TemporaryDirectory() as folder:
            package = Path(folder, alias)
            for file in files:
                text = (core / file).read_text("utf-8").replace("kvraft.core", alias)
                (package / file).parent.mkdir(parents=True, exist_ok=True)
                (package / file).write_text(text, "utf-8")
            sys.path.insert(0, folder)
            try:
                names = [
                    ".".join(it.with_suffix("").parts) for it in files if it.stem != "__init__"
                ]
                self._modules = {name: importlib.import_module(f"{alias}.{name}") for name in names}
            finally:
                sys.path.remove(folder)
        self.version: int = self.NEWEST_VERSION
        """The newest cluster version that the release supports."""

    def __getattr__(self, name: str) -> Any:
        """Look up a function or class in the older release."""
        found = [vars(module)[name] for module in self._modules.values() if name in vars(module)]
        if not found:
            raise AttributeError(name)
        return found[0]


def _comparable(results: Sequence[Result]) -> str:
    """Format results as text, without the names of enum classes, which releases may change."""
    return re.sub(r"(?<==<)\w+\.", "", repr(results))


class OldCore:
    """An older release's state machine, which applies the same entries as the current version so
    that their results can be compared.
    """

    def __init__(self, release: Release, name: str, applied_log: AppliedLog) -> None:
        self._release, self._name, self._applied_log = release, name, applied_log
        self._machine = release.StateMachine()

    def apply(self, index: int, payload: bytes, results: Sequence[Result]) -> None:
        """Apply a log entry, and report any difference from the current version's results."""
        entry = self._release.decode_entry(payload)
        old_results = self._machine.apply_whole(index, entry).results
        if _comparable(old_results) != _comparable(results):
            detail = f"{self._name}, an older node, has other results at entry {index}"
            self._applied_log.report("release-divergence", detail)

    def load(self, machine: StateMachine) -> None:
        """Load a snapshot written by the current version into the old state machine."""
        loader = self._release.StateLoader()
        loader.feed(encoded(machine))
        self._machine = loader.finish()

    def compare_state(self, machine: StateMachine) -> None:
        """Check that the old and the current state machine produce identical snapshots."""
        if encoded(self._machine) != encoded(machine):
            detail = (
                f"{self._name}, an older node, has another state at entry {machine.store.index}"
            )
            self._applied_log.report("release-divergence", detail)


def encoded(machine: Any) -> bytes:
    """Serialize a state machine in the snapshot format."""
    frozen = machine.freeze()
    try:
        return b"".join(frozen.blocks())
    finally:
        frozen.release()
