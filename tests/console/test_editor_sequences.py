"""Seeded sequences of edits, disturbances and rival writes, in a real browser."""
# ruff: noqa: F811 - tests name the imported fixtures

from collections import Counter

import pytest

from tests.support.console.console_page import NEEDS_BROWSER, script_errors, tab  # noqa: F401 - a fixture
from tests.support.console.sequences import Fault, Sequence, ViolationError
from tests.support.console.site import FRONTS, Visitor, site_behind

pytestmark = NEEDS_BROWSER
SEQUENCES, BATCH, PER_FRONT = 200, 10, 3
EXPECTED = {
    "type", "saved", "not saved", "saved after a conflict", "navigate", "reload", "change_rights",
    "change_user", "rival", "expire", "lost request", "lost response",
}  # fmt: skip


@pytest.fixture(scope="module")
def visitor(tab, tmp_path_factory):
    with site_behind("direct", tmp_path_factory.mktemp("site")) as site:
        yield Visitor(tab, site)


def play(visitor, seeds):
    seen = Counter()
    visitor.page.complaints.clear()
    visitor.open("leases")
    for seed in seeds:
        Sequence(visitor, seed, seen).run()
    assert script_errors(visitor.page) == []
    return {*seen}


@pytest.mark.timeout(900)  # three other browsers share the processor
@pytest.mark.parametrize("first", range(0, SEQUENCES, BATCH))
def test_a_save_stores_the_text_over_a_seen_version_and_is_reported_truthfully(visitor, first):
    assert "saved" in play(visitor, range(first, first + BATCH))


def test_the_sequences_contain_every_step_and_outcome(visitor):
    missing = {*EXPECTED}
    for seed in range(SEQUENCES):
        missing -= play(visitor, [seed])
        if not missing:
            break
    assert not missing


@pytest.mark.parametrize("front", FRONTS[1:])
def test_sequences_behind_tls_and_nginx(tab, tmp_path, front):
    with site_behind(front, tmp_path) as site:
        assert play(Visitor(tab, site), range(PER_FRONT)) >= {"saved", "not saved"}


def test_the_sequences_convict_the_console_of_release_1_0(tab, tmp_path):
    expected = {Fault.TEXT, Fault.OVERWRITE, Fault.FALSE_REPORT, Fault.NO_REPORT, Fault.LEAK}
    found = {}
    with site_behind("direct", tmp_path, release="1.0") as site:
        visitor = Visitor(tab, site)
        for seed in range(SEQUENCES):
            visitor.open("leases")  # a violation ends a sequence in any state
            try:
                Sequence(
                    visitor, seed, Counter(), found.keys() & {Fault.LEAK, Fault.NO_REPORT}
                ).run()
            except ViolationError as violation:
                found.setdefault(violation.fault, str(violation))
            if found.keys() >= expected:
                break
    assert found.keys() >= expected, found
