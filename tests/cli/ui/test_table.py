"""Tables: widths, folds, and rows that are not held back."""

import json
import time

import pytest

from kvraft.cli.ui.table import SAMPLE, WIDEST, cells_of, lines_of

pytestmark = pytest.mark.tier("slow")


def test_a_table():
    shown = list(lines_of(("key", "n"), [("a", 12), (None, 3)], 100))
    assert shown == ["", " key  n", " " + "─" * 7, " a    12", "      3", ""]


@pytest.mark.parametrize("letter", ["x", "界", "é"])
def test_a_table_fits_the_width_without_losing_text(letter):
    rows = [("k", letter * 300, 1), ("key/" * 10, "short", 4_295_067_297)]
    shown = list(lines_of(("key", "value", "revision"), rows, 60))
    assert max(map(cells_of, shown)) <= 60
    assert sum(line.count(letter) for line in shown) == 300
    assert any("4295067297" in line for line in shown), "a number stays in one piece"


def test_a_row_is_there_before_the_next_is_made():
    made = []

    def rows():
        for number in range(2 * SAMPLE):
            made.append(number)
            yield (number,)

    for line in lines_of(("n",), rows(), 100):
        if line.strip() == str(SAMPLE + 10):
            assert made[-1] == SAMPLE + 10
            return
    pytest.fail("the row never came")


def test_a_row_costs_little_more_than_its_json():
    """With a millisecond per row, a list of 100,000 keys would take two minutes."""
    rows = [(f"key/{number}", "value", 1, number) for number in range(5_000)]
    begun = time.process_time()
    for row in rows:
        json.dumps(row)
    beside = time.process_time() - begun

    begun = time.process_time()
    assert len(list(lines_of(("key", "value", "version", "revision"), rows, 80))) > len(rows)
    assert time.process_time() - begun < 20 * beside


@pytest.mark.parametrize("letter", ["x", "界"])
def test_without_a_width_no_cell_is_folded_and_a_long_one_pads_no_other_row(letter):
    late = ("k" * 200, f"{letter * 900}\nsecond line", 3)
    rows = [("a", letter * 900, 1), *[("b", "short", 2)] * SAMPLE, late]
    shown = list(lines_of(("key", "value", "n"), rows, None))

    assert [line.split() for line in shown[-3:-1]] == [
        [late[0], letter * 900, "3"],
        ["second", "line"],
    ]
    assert len(shown[4]) < 2 * WIDEST
