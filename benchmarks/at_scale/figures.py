"""The results of a load on each store, and the table that compares them."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from rich.console import Console
from rich.table import Table

from benchmarks.at_scale.stores import OWN
from benchmarks.report import WIDTH, shown


class Figure(NamedTuple):
    """One result of one store. Its goals apply only to kvraft."""

    name: str
    value: float
    most: float | None = None
    least: float | None = None
    most_times_peer: float | None = None
    """The goal as a multiple of the other store's value."""
    is_fault: bool = False
    """Whether the figure counts faults. A single fault of kvraft fails the run."""


Results = Mapping[str, Sequence[Figure]]
"""The same figures for each store, by the store's name."""


def faults(name: str, count: int) -> Figure:
    """Return the figure for something that must never happen."""
    return Figure(name, count, most=0, is_fault=True)


def faults_in(results: Results) -> list[str]:
    """Describe kvraft's faults. A missed goal is no fault, because it depends on the machine."""
    found = results.get(OWN, ())
    return [f"{each.name}: {each.value:,}" for each in found if each.is_fault and each.value]


def show(title: str, results: Results) -> None:
    """Print a row for each figure and a column for each store."""
    table = Table("figure", *results, f"{OWN}'s goal", title=title)
    for row in zip(*results.values(), strict=True):
        others = dict(zip(results, row, strict=True))
        own = others.pop(OWN, None)
        goal = "" if own is None else _verdict(own, [each.value for each in others.values()])
        table.add_row(row[0].name, *(shown(each.value) for each in row), goal)
    Console(width=max(Console().width, WIDTH)).print(table)


def _verdict(own: Figure, others: Sequence[float]) -> str:
    if own.most is not None:
        goal, is_met = f"at most {shown(own.most)}", own.value <= own.most
    elif own.least is not None:
        goal, is_met = f"at least {shown(own.least)}", own.value >= own.least
    elif own.most_times_peer is not None and others:
        goal = f"at most {shown(own.most_times_peer)} times etcd's"
        is_met = own.value <= own.most_times_peer * min(others)
    else:
        return ""
    return f"{goal}: met" if is_met else f"[bold red]{goal}: MISSED[/bold red]"
