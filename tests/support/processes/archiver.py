"""`kvraft archive run` as a process."""

import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Self

from kvraft.archive.timeline import Cursor, Timeline, timeline_paths
from kvraft.storage.disk import OsDisk
from tests.harness.cluster import FOREIGN_VARIABLES, Cluster
from tests.harness.waiting import LIMIT_S, until


class ArchiverProcess:
    """Archives a cluster in its folder. The process does not outlive the cluster's block."""

    def __init__(self, cluster: Cluster, *options: str) -> None:
        self._cluster, self.options = cluster, options
        self.directory, self._log = cluster.folder / "archive", cluster.folder / "archiver.log"
        self.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self.kill()
        if error is not None:
            error.add_note(f"--- the archiver\n{self.log}")
        else:
            assert "Traceback" not in self.log, self.log

    def start(self) -> None:
        words = ["archive", "run", str(self.directory), "--endpoints", self._cluster.endpoints]
        env = {name: it for name, it in os.environ.items() if not FOREIGN_VARIABLES.fullmatch(name)}
        with self._log.open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "kvraft", *words, *self.options],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=env,
                start_new_session=True,
            )
        self._cluster.reaper.watch(self.process.pid)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def stop(self) -> int:
        self.process.terminate()
        return self.process.wait(LIMIT_S)

    @property
    def log(self) -> str:
        return self._log.read_text()

    def timelines(self) -> list[Path]:
        if not self.directory.exists():
            return []
        return [*map(Path, timeline_paths(OsDisk(), str(self.directory)))]

    def reached_s(self) -> float:
        """Return the newest time that any timeline can restore, or 0."""
        reached_ms = 0
        for path in self.timelines():
            timeline = Timeline(OsDisk(), str(path), print)
            for base in timeline.bases()[-1:]:
                for _ in (cursor := Cursor(timeline, base)):
                    pass
                reached_ms = max(reached_ms, cursor.unix_ms)
        return reached_ms / 1000

    def catch_up(self) -> None:
        """Wait until the archive has every write so far."""
        now = time.time()
        until(lambda: self.reached_s() > now or self.process.poll() is not None)
        assert self.process.poll() is None, "the archiver has exited"
