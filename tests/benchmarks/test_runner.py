"""The benchmark runner, with scripted parts: rounds, ratios, tables, the page and exit statuses."""

import asyncio
import json
import os
import re
import shlex
import time
from types import SimpleNamespace

import pytest

from benchmarks import __main__ as runner
from benchmarks import machine, one_loop, process, summary, tables
from benchmarks.catalog import PARTS, PUBLISHED
from benchmarks.loads import sync_client
from benchmarks.loads.callers import added
from benchmarks.options import cases_of, options_of, parse, selection_of
from benchmarks.part import OWN, Figure, Part, Store
from benchmarks.work import record
from kvraft.cli.testing.closed_loop import Measured
from kvraft_client import LockTimeout, OutcomeUnknown

END = "<!-- end of results -->"
OTHER = """
| case | kvraft | kvraft 0.5 | etcd 3 | ratio to etcd 3 |
|---|---|---|---|---|
| pause, s | 0.05 (0.04 to 0.06) | 9 (8 to 10) | 1 (1 to 2) | 0.04 (0.03 to 0.06) |

Release: 0.1.0. Rounds: 3. Machine: N.
"""
PAGE = f"Before\n<!-- results: memory -->\nold\n{END}\n<!-- results: mixed -->{OTHER}{END}\n"
SUMMARY = f"""| case | ratio | range | client |
|---|---|---|---|
| rate | - | - | Python |
| pause, s | 1.00 | 1.00 to 1,000 | Go |
| removed | 7 | 6 to 8 | Go |

<!-- results: origin -->{END}
"""


@pytest.fixture
def trials():
    return []


@pytest.fixture
def run(monkeypatch, tmp_path, trials):
    """Run the part `memory`, in which each store reports the given values. None is an error."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(runner, "_stores", lambda *_: [OWN, Store("etcd")])
    monkeypatch.setattr(machine, "describe", lambda: "M")
    monkeypatch.setattr(machine, "data_file_system", lambda: machine.JOURNALED)
    monkeypatch.setattr(tables, "PAGE", tmp_path / "page.md")
    tables.PAGE.write_text(PAGE)
    monkeypatch.setattr(summary, "PAGES", [tmp_path / "summary.md"])
    summary.PAGES[0].write_text(SUMMARY)

    def run(own, etcd, *options, is_fault=False):
        values = {"kvraft": iter(own), "etcd": iter(etcd)}

        def measure(trial):
            trials.append(trial)
            if (value := next(values[trial.store.name])) is None:
                raise RuntimeError("no leader")
            yield Figure("rate", value, {"cost": 2 * value}, is_fault)

        sizes = {"keys": (100, 1), "seconds": (9.0, 0.1)}
        monkeypatch.setitem(PARTS, "memory", Part(measure, sizes, ("put", "get"), ("cost",)))
        rounds = [] if "--published" in options else [f"--rounds={len(own)}"]
        return runner.main(["memory", *rounds, *options])

    return run


def rows(text):
    return [line[2:-2].split(" | ") for line in text.splitlines() if line.startswith("| ")]


def test_stores_alternate_with_the_selected_cases_and_sizes(run, trials):
    assert run([1, 1], [1, 1], "--quick", "--case=pu", "--size=keys=7") == 0

    assert [each.store.name for each in trials] == ["kvraft", "etcd", "etcd", "kvraft"]
    assert (trials[0].cases, trials[0].sizes) == (["put"], {"keys": 7, "seconds": 0.1})
    assert tables.PAGE.read_text() == PAGE


def test_the_page_gets_medians_ranges_and_ratios_within_rounds(run):
    assert run([3_000, 2_000, 150], [1_000, 4_000, 100], "--write") == 0

    page = tables.PAGE.read_text()
    head, row, *_ = rows(page)
    assert dict(zip(head, row, strict=True)) == {
        "case": "rate",
        "kvraft": "2,000 (150 to 3,000)",
        "etcd": "1,000 (100 to 4,000)",
        "ratio": "1.50 (0.50 to 3.00)",
        "cost": "4,000 / 2,000",
    }
    before, after = PAGE.split("old")
    assert (page.startswith(before), page.endswith(after), "old" in page) == (True, True, False)


def test_the_summary_gets_the_paired_ratios_of_its_cases_and_their_origins(run):
    assert run([3_000, 2_000, 150], [1_000, 4_000, 100], "--write") == 0

    page = summary.PAGES[0].read_text()
    assert rows(page)[1:] == [
        ["rate", "1.50", "0.50 to 3.00", "Python"],
        ["pause, s", "0.04", "0.03 to 0.06", "Go"],
        ["removed", "-", "-", "Go"],
    ]
    assert re.findall(r"kvraft (\S+) and (.+) on (.+)\.", page) == [
        (runner.VERSION, "etcd", "M"),
        ("0.1.0", "etcd 3", "N"),
    ]


def test_the_cases_of_a_table_that_was_never_measured_get_dashes(run):
    tables.PAGE.write_text(PAGE.replace(OTHER, "\n\n"))

    assert run([3, 3, 3], [1, 1, 1], "--write") == 0

    assert rows(summary.PAGES[0].read_text())[2] == ["pause, s", "-", "-", "Go"]


@pytest.mark.parametrize(("options", "rounds", "keys"), [([], 2, 7), (["--quick"], 1, 1)])
def test_a_published_run_gives_a_part_its_own_options(
    run, trials, monkeypatch, options, rounds, keys
):
    monkeypatch.setitem(PUBLISHED, "memory", {"case": ["pu"], "size": {"keys": 7}, "rounds": 2})

    assert run([1, 1], [1, 1], "--published", *options) == 0

    assert [(each.cases, each.sizes["keys"]) for each in trials] == [(["put"], keys)] * 2 * rounds


def test_a_published_run_measures_every_table_with_valid_options():
    options = parse(["--published", "--write"])

    assert options.parts == list(tables.published())
    for name in options.parts:
        chosen = options_of(name, options)
        assert parse([name, *shlex.split(selection_of(chosen))]).case == chosen.case


def test_many_rounds_add_quartiles(run, capsys):
    run(range(1, 14), [2] * 13)

    assert dict(zip(*rows(capsys.readouterr().out), strict=True))["quartiles"] == "2.00 to 5.00"


def test_the_page_names_the_release_and_the_options_that_repeat_a_partial_run(run):
    options = "--write", "--case=pu", "--size=keys=7", "--beside=0.9"
    assert run([1, 1, 1], [1, 1, 1], *options) == 0

    caption = "Rounds: 3, with `--beside 0.9 --case pu --size keys=7`. Machine: M."
    assert f"Release: {runner.VERSION}. {caption}" in tables.PAGE.read_text()


def test_an_incomplete_round_is_neither_paired_nor_published(run, capsys):
    assert run([10, 20, 30], [None, 10, 10], "--write") == 1

    assert rows(capsys.readouterr().out)[1][3] == "2.50 (2.00 to 3.00)"
    assert (tables.PAGE.read_text(), summary.PAGES[0].read_text()) == (PAGE, SUMMARY)


@pytest.mark.parametrize(
    ("own", "etcd", "status"), [(0, 0, 0), (1, 0, 1), (None, 0, 1), (0, 9, 0), (0, None, 0)]
)
def test_only_faults_and_errors_of_this_code_fail_a_run(run, own, etcd, status):
    assert run([0, own, 0], [0, etcd, 0], is_fault=True) == status


@pytest.mark.parametrize(
    "arguments",
    [
        "failovr",
        "throughput --case nothing",
        "throughput --rounds 0",
        "churn --size count=1",
        "leases --size count=1.5",
        "leases --size seconds=nan",
        "memory --write --quick",
        "memory --write --rounds 2",
        "memory --functions 3",
        "work --write --case put",
        "kubernetes --quick",
        "memory --published",
        "sync --published --rounds 3",
        "sync --published --beside 0.9",
    ],
)
def test_invalid_options_are_refused(arguments):
    with pytest.raises(SystemExit, match="2"):
        runner.parse(arguments.split())


def test_a_missing_tool_fails_the_run(monkeypatch):
    monkeypatch.setattr(runner.tools, "etcd", lambda: runner.tools.require("no-such-program"))

    assert runner.main(["throughput"]) == 1


def test_a_run_closes_its_event_loop(run):
    async def current():
        return asyncio.get_running_loop()

    loop = one_loop.run(current())
    assert one_loop.run(current()) is loop
    run([1], [1])
    assert loop.is_closed()


@pytest.mark.parametrize("part", ["throughput", "distance"])
def test_the_options_in_a_caption_select_the_rows_of_its_table(part):
    results = tables.published()[part]
    selection = " ".join(re.findall("`(.+)`", results))

    chosen = parse([part, *shlex.split(selection)])

    assert cases_of(part, chosen.case) == [row[0] for row in rows(results)[1:]]


@pytest.fixture
def work(monkeypatch, tmp_path):
    """Run the part `work` with the given count for a put."""
    monkeypatch.setattr(record, "RECORD", tmp_path / "record.json")

    def run(bytecodes, *options):
        monkeypatch.setattr(record, "count", lambda *_: {"put": bytecodes})
        return runner.main(["work", *options])

    return run


def test_work_may_exceed_its_record_by_five_percent(work):
    assert work(1_000, "--write") == 0
    assert [work(each) for each in (500, 1_050, 1_051)] == [0, 0, 1]


def test_work_fails_without_a_record_for_this_python_and_operation(work):
    assert work(1) == 1
    other = {"cpython-27": {"put": 9}}
    for records in (other, other | {record.PYTHON: {"get": 9}}):
        record.RECORD.write_text(json.dumps(records))
        assert work(1) == 1

    work(1, "--write")
    assert json.loads(record.RECORD.read_text()) == other | {record.PYTHON: {"put": 1}}


def test_only_the_clients_own_work_has_a_record(work, monkeypatch):
    def run(own, total, *options):
        counts = {"cas, client": own, f"cas, {record.WITH_LIBRARIES}": total}
        monkeypatch.setattr(record, "count", lambda *_: counts)
        return runner.main(["work", *options])

    assert [run(100, 200, "--write"), run(100, 900), run(106, 200)] == [0, 0, 1]


def test_a_sync_client_counts_all_calls_but_times_only_the_measured_ones(monkeypatch):
    errors = [None, LockTimeout("busy"), None, OutcomeUnknown("late"), None]
    monkeypatch.setattr(sync_client, "time", SimpleNamespace(monotonic=lambda: -len(errors)))

    def call_for_a_second():
        if error := errors.pop(0):
            raise error

    report = sync_client.repeat(call_for_a_second, warm_s=1.5, seconds=3)

    counts = {"succeeded": 3, "gave_up": 2, "unknown": 1}
    assert report == {"took_ms": [1_000], "slowest_ms": 1_000, "runs": 0, **counts}


def test_client_processes_count_together():
    both = added([Measured(1.5, [1.0, 4.0]), Measured(2.5, [2.0], first_error="refused")])

    assert both == Measured(2.0, [1.0, 2.0, 4.0], first_error="refused")


def test_the_meter_divides_processor_time_by_operations(monkeypatch):
    meter = process.Meter([1, 2, 3], leader=2, clients=[4, 5])
    for factor in (0, 7, 8):
        monkeypatch.setattr(process, "process_s", factor.__mul__)
        meter.mark()

    assert meter.of_each(100_000) == {process.CPU: 60, "leader µs": 20, "client µs": 90}


def test_processor_time_and_memory_are_those_of_the_process():
    pid = os.getpid()

    assert time.process_time() <= process.process_s(pid) <= time.process_time()
    assert 5 < process.memory_mib(pid, "VmRSS") < 10_000


@pytest.mark.parametrize(("kind", "warned"), [("tmpfs", True), ("ext4", False)])
def test_a_file_system_in_memory_is_reported(monkeypatch, kind, warned):
    monkeypatch.setattr(machine, "file_system", lambda _: kind)
    monkeypatch.setattr(machine, "FSYNCS", 1)

    assert ("TMPDIR" in machine.describe()) is warned


@pytest.mark.parametrize(
    ("task", "expected"),
    [("<none>\n", machine.UNJOURNALED), ("312\n", machine.JOURNALED), (None, "journal unknown")],
)
def test_the_journal_of_ext4_is_reported(monkeypatch, tmp_path, task, expected):
    monkeypatch.setattr(machine, "file_system", lambda _: "ext4")
    monkeypatch.setattr(machine, "FSYNCS", 1)
    monkeypatch.setattr(machine, "SYS", tmp_path)
    if task:
        (folder := tmp_path / "fs/ext4" / machine._device().name).mkdir(parents=True)
        (folder / "journal_task").write_text(task)

    assert expected in machine.describe()


def test_results_without_a_journal_reach_only_their_own_table(run, trials, monkeypatch):
    monkeypatch.setattr(machine, "data_file_system", lambda: machine.UNJOURNALED)
    assert (run([7] * 3, [1] * 3, "--write"), trials) == (2, [])

    page = PAGE.replace("\nold\n", OTHER)
    tables.PAGE.write_text(f"{page}<!-- results: memory-without-journal -->{END}")
    assert run([7] * 3, [1] * 3, "--write") == 0

    assert tables.PAGE.read_text().startswith(page)
    assert rows(tables.PAGE.read_text())[-1][:2] == ["rate", "7 (7 to 7)"]
    assert "| rate | - | - |" in summary.PAGES[0].read_text()
