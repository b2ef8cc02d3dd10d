"""Copies ratios from the full tables to the users' pages: `python -m benchmarks.summary`.

A page chooses its figures by naming cases: `| CASE | - | - |` receives the median and the range
of the paired ratios. A case that no table has gets dashes, so that no figure outlives its run.
"""

import re
from typing import NamedTuple

from benchmarks import tables
from tests.harness.paths import ROOT

PAGES = (ROOT / "README.md", ROOT / "docs" / "performance.md")
NUMBER = r"[\d,.]+"
ROW = re.compile(rf"^\| ([^|\n]+) \| (?:{NUMBER}|-) \| (?:{NUMBER} to {NUMBER}|-) \|", re.MULTILINE)
SPREAD = re.compile(rf"({NUMBER}) \((.+)\)")
ORIGIN = "origin"
"""The name of the marker that receives the releases and the machine of a page's figures."""
FSYNC = re.compile(r", a median fdatasync of [\d.]+ ms")
"""This part of a caption varies between the tables of one machine."""


class Ratio(NamedTuple):
    median: str = "-"
    range: str = "-"
    origin: str = ""


def ratios() -> dict[str, Ratio]:
    """Return the ratio of each case that has been measured beside etcd."""
    found = {}
    for text in filter(str.strip, tables.published().values()):  # a new table is empty at first
        head, *rows = (
            line.split(" | ") for line in re.findall(r"^\| (.+) \|$", text, re.MULTILINE)
        )
        release, machine = tables.origin_of(text)
        machine = FSYNC.sub("", machine)
        for store in (name for name in head if name.startswith("etcd")):
            column = head.index("ratio" if "ratio" in head else f"ratio to {store}")
            origin = f"Measured with kvraft {release} and {store} on {machine}."
            for row in rows:
                if spread := SPREAD.fullmatch(row[column]):
                    found[row[0]] = Ratio(*spread.groups(), origin)
    return found


def updated(page: str) -> str:
    """Return a page's text with the current ratios and their origin."""
    known = ratios()
    shown = {case: known.get(case, Ratio()) for case in ROW.findall(page)}
    page = ROW.sub(lambda row: "| {} | {} | {} |".format(row[1], *shown[row[1]]), page)
    origins = dict.fromkeys(each.origin for each in shown.values() if each.origin)
    return tables.replaced(page, ORIGIN, "\n".join(origins))


def main() -> None:
    for page in PAGES:
        page.write_text(updated(page.read_text("utf-8")), "utf-8")


if __name__ == "__main__":
    main()
