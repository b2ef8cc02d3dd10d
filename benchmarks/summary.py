"""Copies medians from the full tables to the users' pages: `python -m benchmarks.summary`.

A page chooses its figures by naming cases: `| CASE | - | - |` receives the medians of kvraft and of
etcd. A case that no table has gets dashes, so that no figure outlives its measurement.
"""

import re
from typing import NamedTuple

from benchmarks import tables
from tests.harness.paths import ROOT

PAGES = (ROOT / "README.md", ROOT / "docs" / "performance.md")
ROW = re.compile(r"^\| ([^|\n]+) \| (?:[\d,.]+|-) \| (?:[\d,.]+|-) \|", re.MULTILINE)
ORIGIN = "origin"
"""The name of the marker that receives the releases and the machine of a page's figures."""
FSYNC = re.compile(r", a median fdatasync of [\d.]+ ms")
"""This part of a caption varies between the tables of one machine."""


class Medians(NamedTuple):
    own: str = "-"
    etcd: str = "-"
    origin: str = ""


def medians() -> dict[str, Medians]:
    """Return the medians of each case that has been measured beside etcd."""
    found = {}
    for text in filter(str.strip, tables.published().values()):  # a new table is empty at first
        head, *rows = (
            line.split(" | ") for line in re.findall(r"^\| (.+) \|$", text, re.MULTILINE)
        )
        release, machine = tables.origin_of(text)
        machine = FSYNC.sub("", machine)
        for column, store in enumerate(head):
            if store.startswith("etcd"):
                origin = f"Measured with kvraft {release} and {store} on {machine}."
                for row in rows:
                    found[row[0]] = Medians(row[1].split()[0], row[column].split()[0], origin)
    return found


def updated(page: str) -> str:
    """Return a page's text with the current medians and their origin."""
    known = medians()
    shown = {case: known.get(case, Medians()) for case in ROW.findall(page)}
    page = ROW.sub(lambda row: "| {} | {} | {} |".format(row[1], *shown[row[1]]), page)
    origins = dict.fromkeys(each.origin for each in shown.values() if each.origin)
    return tables.replaced(page, ORIGIN, "\n".join(origins))


def main() -> None:
    for page in PAGES:
        page.write_text(updated(page.read_text("utf-8")), "utf-8")


if __name__ == "__main__":
    main()
