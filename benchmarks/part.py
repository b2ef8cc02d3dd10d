"""The interface between the runner and a part of the benchmarks."""

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.harness.cluster import Cluster

READY_S = 300.0
"""The limit of each wait, long enough for three nodes to restore two million keys each."""


@dataclass(frozen=True, slots=True)
class Store:
    """This code, a release, or an etcd program."""

    name: str
    release: str | None = None
    etcd: Path | None = None

    def cluster(self, **options: Any) -> Cluster:
        """Return three nodes that have not started. Forked nodes would share their memory."""
        return Cluster(release=self.release, etcd=self.etcd, fork=False, limit_s=READY_S, **options)


OWN = Store("kvraft")


@dataclass(frozen=True, slots=True)
class Figure:
    """One measurement. All measurements with the same name make up a row of the table."""

    name: str
    value: float
    details: Mapping[str, float] = field(default_factory=dict)
    is_fault: bool = False
    """Whether the value counts faults. A single fault of this code fails the run."""


class Kept(ExitStack):
    """Holds a store's resources from one round to the next. An error in a round closes them."""

    value: Any = None


@dataclass(frozen=True, slots=True)
class Trial:
    """One round of a part on one store."""

    store: Store
    cases: list[str]
    sizes: Mapping[str, Any]
    kept: Kept


@dataclass(frozen=True, slots=True)
class Part:
    measure: Callable[[Trial], Iterable[Figure]]
    sizes: Mapping[str, tuple[float, float]]
    """The full and the `--quick` value of each size. Counts are integers."""
    cases: Collection[str] = ()
    """The names from which `--case` selects."""
    columns: tuple[str, ...] = ()
    """The details that the table shows. The JSON file has all of them."""
    rounds: int = 5
    runs_on_etcd: bool = True
    runs_on_releases: bool = True
