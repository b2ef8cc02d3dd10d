"""`make scale`: faults of kvraft fail a run, and every load runs at a small size."""

import pytest

from benchmarks.at_scale import __main__ as at_scale
from benchmarks.at_scale.figures import Figure, faults, faults_in, show
from benchmarks.go_load import has_go
from benchmarks.peers.etcd import find_etcd


def test_only_the_faults_of_kvraft_fail_a_run(capsys):
    own = [Figure("cost", 90, most_times_peer=2), faults("lost leases", 0), faults("elections", 2)]
    other = [
        Figure("cost", 40, most_times_peer=2),
        faults("lost leases", 9),
        faults("elections", 0),
    ]
    results = {"kvraft": own, "etcd 3.7.5": other}
    assert faults_in(results) == ["elections: 2"]
    show("leases", results)
    lines = capsys.readouterr().out.splitlines()
    rows = [[cell.strip() for cell in line.split("│")[1:-1]] for line in lines if "│" in line]
    assert rows == [
        ["cost", "90", "40", "at most 2 times etcd's: MISSED"],
        ["lost leases", "0", "9", "at most 0: met"],
        ["elections", "2", "0", "at most 0: MISSED"],
    ]


@pytest.mark.parametrize("arguments", [["nothing"], ["churn", "--count", "1"]], ids=" ".join)
def test_an_unknown_part_or_option_is_refused(arguments):
    with pytest.raises(SystemExit, match="2"):
        at_scale.main(arguments)


def test_a_failed_program_fails_the_run_after_the_other_parts(monkeypatch, capfd):
    monkeypatch.setitem(at_scale.PROGRAMS, "churn", ("json.tool", "no-such-file"))
    monkeypatch.setitem(at_scale.PROGRAMS, "large-store", ("platform",))
    assert at_scale.main(["churn", "large-store"]) == 1
    out, errors = capfd.readouterr()
    assert out
    assert [line for line in errors.splitlines() if "FAILED" in line] == [
        "FAILED churn: exit status 2"
    ]


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.skipif(not has_go(), reason="Go is not installed")
@pytest.mark.parametrize(
    ("arguments", "figure"),
    [
        ("watches --count 600", "catch-up from 120 revisions"),
        ("leases --count 300 --seconds 6", "lost leases"),
        ("busy --count 100 --seconds 4", "failed puts"),
        ("overload --seconds 2", "back to normal latency"),
    ],
)
def test_each_load_runs_without_a_fault(arguments, figure, capsys):
    assert at_scale.main([*arguments.split(), *([] if find_etcd() else ["--without-etcd"])]) == 0
    printed = capsys.readouterr().out
    assert figure in printed
    assert "unprovoked elections" in printed
