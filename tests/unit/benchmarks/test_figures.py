"""What becomes of the figures of a benchmark: ratios, goals, processor time, Markdown."""

import asyncio
import os
import subprocess
import sys
import time
from contextlib import nullcontext
from dataclasses import asdict, replace

import pytest

from benchmarks import __main__ as command
from benchmarks import machine, memory_peers, one_loop, side_by_side, versus_release
from benchmarks.client_processes import added
from benchmarks.contenders import Contender, Store
from benchmarks.contest import BenchmarkCase, Contest
from benchmarks.peers.redis import PipelinedRedis
from benchmarks.process import Meter, memory_mib, with_children
from benchmarks.report import Row, show, spread
from benchmarks.sizes import Sizes
from benchmarks.swapping import Swaps
from benchmarks.table import markdown
from kvraft.cli.testing.closed_loop import Measured

CASE = BenchmarkCase("CAS", 16, times=(("etcd", 2.0), ("Redis", 1.0)))


def figures(rate):
    costs = {"leader_us": 100.0, "servers_us": 600_000 / rate, "client_us": 40.0}
    return {"rate": rate, "p50_ms": 0.5, **costs}


def contest(own, etcd):
    found = Contest([CASE], {"kvraft": "kvraft", "etcd": "etcd 3"})
    found.figures["kvraft", CASE] = own
    found.figures["etcd", CASE] = etcd
    return found


def by_name(rows):
    return {row.name: row for row in rows}


def test_ratios_are_taken_per_round_and_their_median_is_compared():
    # The machine is ten times slower in the last round: of medians, the ratio would be another.
    own = [figures(3_000.0), figures(2_400.0), figures(150.0)]
    rows = contest(own, [figures(1_000.0), figures(1_000.0), figures(100.0)]).rows()

    ratio = by_name(rows)["CAS, 16 callers / etcd 3"]
    assert (ratio.spread.low, ratio.spread.median, ratio.spread.high) == (1.5, 2.4, 3.0)
    assert ratio.met is True
    assert ratio.servers_us == (250.0, 600.0)
    assert "Redis" not in " ".join(by_name(rows))


def test_a_missed_goal_is_reported():
    rows = by_name(contest([figures(199.0)], [figures(100.0)]).rows("a word"))

    assert rows["CAS, 16 callers / etcd 3"].met is False
    assert rows["CAS, 16 callers"].note == "a word"
    assert rows["etcd 3: CAS, 16 callers"].note == ""


def test_a_contender_that_failed_in_a_round_is_not_compared():
    with pytest.raises(ValueError, match="shorter"):
        contest([figures(1.0), figures(2.0)], [figures(1.0)]).rows()


def test_processor_time_is_printed_beside_a_ratio(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "200")
    show(contest([figures(3_000.0)], [figures(1_000.0)]).rows())

    assert "CAS, 16 callers / etcd 3 (200 against 600 µs)" in capsys.readouterr().out


def test_an_aim_is_shown_but_not_required(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "200")
    case = replace(CASE, aims=(("etcd", 4.0),))
    found = Contest([case], {"kvraft": "kvraft", "etcd": "etcd 3"})
    found.figures["kvraft", case], found.figures["etcd", case] = [figures(3.0)], [figures(1.0)]
    show(found.rows())

    assert "at least 2: met (aim: 4)" in capsys.readouterr().out
    assert "at least 2: met (aim: 4)" in markdown(content(found.rows()))


@pytest.fixture
def started(monkeypatch):
    """Replace the stores and the measurement; return the store and the case of each measurement."""
    found = []

    async def run_case(case, kind, *_):
        found.append((kind, case.name))
        return figures(1.0)

    def contender(kind):
        does = frozenset(case.workload for case in side_by_side.CASES["unbatched"])
        return Contender(kind, nullcontext, lambda _: nullcontext(Store(kind, 0, None, {})), does)

    stores = list(map(contender, ("kvraft", "etcd", "Redis")))
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)  # `main` removes it
    monkeypatch.setattr(side_by_side, "contenders", lambda: stores)
    monkeypatch.setattr("benchmarks.contest._run_case", run_case)
    return found


def test_selected_cases_run_beside_etcd_in_alternating_order(started, tmp_path):
    options = ["--rounds", "2", "--case", "1 caller", "--json", str(tmp_path / "bench.json")]

    assert command.main(["unbatched", *options]) == 0
    assert started == [(kind, "CAS, 1 caller") for kind in ("kvraft", "etcd", "etcd", "kvraft")]


def test_a_case_of_two_parts_runs_once_and_a_missing_go_is_named(
    started, tmp_path, monkeypatch, capsys
):
    monkeypatch.setenv("PATH", str(tmp_path))
    options = ["--rounds", "1", "--json", str(tmp_path / "bench.json")]

    assert command.main(["go", "unary", "unbatched", *options]) == 0
    assert [case for kind, case in started if kind == "Redis"] == [
        "CAS by unary calls, 64 callers",
        "CAS in separate processes, 16 callers",
        "CAS, 1 caller",
    ]
    assert "skipping the Go client: `go` is not on the PATH" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--case", "Go"], "no case name contains 'Go'; these parts have: CAS by unary calls"),
        (["--rounds", "0"], "invalid positive value: '0'"),
    ],
)
def test_options_that_select_nothing_are_refused(options, message, capsys):
    with pytest.raises(SystemExit):
        command.main(["unary", *options])

    assert message in capsys.readouterr().err


def rounds_of(name, unit, values, **more):
    return [[asdict(Row(name, unit, spread([each]), **more))] for each in values]


@pytest.mark.parametrize(
    ("unit", "least", "own", "worse"),
    [
        ("1/s", {}, 89, True),
        ("1/s", {}, 91, False),
        ("1/s", {}, 200, False),
        ("MiB", {}, 111, True),
        ("MiB", {}, 109, False),
        ("MiB", {}, 50, False),
        ("leases", {"low": 100}, 50, True),
    ],
)
def test_a_figure_may_be_a_tenth_worse_than_in_the_release(unit, least, own, worse):
    ours = rounds_of("name", unit, [own, 2 * own, 1], least=least)

    (found,) = versus_release.compare(ours, rounds_of("old name", unit, [100, 200, 100]))

    assert (found.name, found.ratio.median, found.is_worse) == ("name", own / 100, worse)


def test_processor_time_is_compared_with_the_release():
    ours = rounds_of("CAS", "1/s", [2_000], details=figures(2_000))
    theirs = rounds_of("CAS", "1/s", [1_000], details=figures(1_000))

    (found,) = versus_release.compare(ours, theirs)

    assert found.costs == {"leader_us": 1.0, "servers_us": 0.5, "client_us": 1.0}
    with pytest.raises(ValueError, match="longer"):
        versus_release.compare(ours, [theirs[0] * 2])


def test_client_processes_count_together():
    both = added([Measured(1.5, [1.0, 4.0], unknown=1), Measured(2.5, [2.0], 0, 2, "refused")])

    assert both == Measured(2.0, [1.0, 2.0, 4.0], unknown=1, failed=2, first_error="refused")


def test_memory_is_compared_round_by_round(monkeypatch):
    ours, theirs = iter([100, 150, 140]), iter([100, 100, 70])
    monkeypatch.setattr(memory_peers, "find_etcd", lambda: "etcd")
    monkeypatch.setattr(memory_peers, "version", lambda _: "etcd 3")
    monkeypatch.setattr(memory_peers, "_own", lambda *_: memory_peers.Resident(next(ours), 0))
    monkeypatch.setattr(memory_peers, "_etcd", lambda *_: memory_peers.Resident(next(theirs), 0))

    own, etcd, ratio = memory_peers.run(lambda *_: lambda: None, Sizes(rounds=3))

    assert (own.spread.median, etcd.spread.median) == (140, 100)
    assert (ratio.spread.low, ratio.spread.median, ratio.spread.high) == (1.0, 1.5, 2.0)
    assert ratio.met is False


def content(rows):
    return {
        "machine": {"processor": "P", "cores": "2"},
        "stores": ["etcd 3", "kvraft"],
        "quick": False,
        "load_before": {"cas": 0.1},
        "rows": [{**asdict(row), "met": row.met} for row in rows],
    }


def test_the_figures_as_markdown():
    rows = contest([figures(3_000.0)], [figures(1_000.0)]).rows()
    rows.append(Row("failover", "s", spread([0.1, 0.2, 0.4]), {"median": 0.1, "high": 1.0}))

    promised = "/ etcd 3: 3 (200 against 600 µs), at least 2: met"
    costs = "leader µs | follower µs | all servers µs | client µs"
    assert markdown(content(rows)).splitlines() == [
        "Measured on processor: P; cores: 2; load before each part: 0.1 (cas). Versus etcd 3.",
        "",
        "| operations per second | kvraft | etcd 3 | kvraft's goal |",
        "| --- | --- | --- | --- |",
        f"| CAS, 16 callers | 3,000 | 1,000 | {promised} |",
        "",
        "| figure | median (low to high, n) | goal |",
        "| --- | --- | --- |",
        "| failover | 0.2 (0.1 to 0.4, 3) s | at most 0.1, high at most 1: **missed** |",
        "",
        f"| figure | p50 ms | p95 ms | p99 ms | {costs} | unknown | failed |",
        "| --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |",
        "| CAS, 16 callers | 0.5 |  |  | 100 |  | 200 | 40 |  |  |",
        "| etcd 3: CAS, 16 callers | 0.5 |  |  | 100 |  | 600 | 40 |  |  |",
    ]


def test_a_quick_run_says_so():
    assert "shows that the benchmarks work" in markdown({**content([]), "quick": True})


WORKS = """
import sys, time
for line in sys.stdin:
    end = time.process_time() + float(line)
    while time.process_time() < end:
        pass
    print(flush=True)
"""


def test_processor_time_is_counted_for_each_operation():
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    command = [sys.executable, "-c", WORKS]
    with subprocess.Popen(command, **pipes) as leader, subprocess.Popen(command, **pipes) as other:

        def work(process, seconds):
            process.stdin.write(f"{seconds}\n")
            process.stdin.flush()
            process.stdout.readline()

        for process in (leader, other):
            work(process, 0)  # its interpreter has started
        meter = Meter([other.pid, leader.pid], 1)
        of_client = Meter([other.pid], 0, clients=[leader.pid])
        for seconds in (0, 0.3):
            work(leader, seconds)
            meter.mark()
            of_client.mark()

    cost = meter.of_each(10)
    assert cost["leader_us"] == pytest.approx(30_000, abs=5_000)
    assert cost["follower_us"] < cost["leader_us"] / 3
    assert cost["servers_us"] == pytest.approx(cost["leader_us"] + cost["follower_us"])
    assert cost["client_us"] < 50_000
    assert of_client.of_each(10)["client_us"] == pytest.approx(30_000, abs=5_000)


def test_the_children_of_a_process_are_part_of_it():
    with subprocess.Popen(["sh", "-c", "sleep 60 & echo; wait"], stdout=subprocess.PIPE) as shell:
        shell.stdout.readline()
        found = with_children(shell.pid)
        for pid in found:
            os.kill(pid, 9)

    assert found[0] == shell.pid
    assert len(found) == 2


def test_memory_is_that_of_the_process():
    assert 5 < memory_mib(os.getpid(), "VmRSS") <= memory_mib(os.getpid(), "VmHWM") < 10_000


@pytest.mark.parametrize(("kind", "warned"), [("tmpfs", True), ("ext4", False)])
def test_a_folder_in_memory_is_refused_for_measurements(monkeypatch, kind, warned):
    monkeypatch.setattr(machine, "file_system", lambda _: kind)

    assert ("set TMPDIR" in machine.describe()["file system"]) is warned


def test_the_loop_ends_with_the_run_and_not_with_the_interpreter(monkeypatch, tmp_path):
    """At exit Python 3.12 starts no thread any more, and it takes one to end a loop's executor."""
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)  # restored behind it
    loops = []

    async def use():
        await asyncio.to_thread(time.time)
        loops.append(asyncio.get_running_loop())

    def part(_progress, _sizes):
        one_loop.run(use())
        one_loop.run(use())
        return []

    monkeypatch.setitem(command.PARTS, "part", part)

    assert command.main(["part", "--quick", "--json", str(tmp_path / "bench.json")]) == 0
    assert loops[0] is loops[1]
    assert loops[0].is_closed()


ANSWERS = b"+OK\r\n:1\r\n$5\r\nv\r\n:1\r\n$-1\r\n-ERR no\r\n$0\r\n\r\n"


@pytest.mark.parametrize("cut", range(1, len(ANSWERS)))
def test_an_answer_of_redis_may_come_in_two_parts(cut):
    async def run():
        client = PipelinedRedis()
        loop = asyncio.get_running_loop()
        waiting = [loop.create_future() for _ in range(6)]
        client._waiting.extend(waiting)
        client.data_received(ANSWERS[:cut])
        client.data_received(ANSWERS[cut:])
        return await asyncio.wait_for(asyncio.gather(*waiting, return_exceptions=True), 30)

    ok, number, text, absent, error, empty = asyncio.run(run())
    assert (ok, number, text, absent, empty) == (b"OK", 1, b"v\r\n:1", None, b"")
    assert isinstance(error, RuntimeError)


def test_a_redis_that_ends_ends_its_calls():
    async def run():
        client = PipelinedRedis()
        client._waiting.append(asyncio.get_running_loop().create_future())
        client.connection_lost(None)
        with pytest.raises(ConnectionError, match="closed the connection"):
            await asyncio.wait_for(client._waiting[0], 30)

    asyncio.run(run())


def test_each_caller_changes_only_its_own_value():
    held = {}

    async def write(name, value):
        assert name not in held
        held[name] = value
        return value

    async def swap(caller, value, expected):
        name = f"bench-{caller:08d}"
        if held[name] != expected:
            return None
        held[name] = value
        return value

    async def run():
        swaps = Swaps(write, swap)
        await swaps.prepare(range(2))
        await swaps.prepare(range(3))
        values = [dict(held)]
        for caller in (0, 1, 0):
            await swaps.swap(caller)
            values.append(dict(held))
        assert len(set(map(str, values))) == 4
        assert {len(value) for value in held.values()} == {256}
        held["bench-00000002"] = b"another"
        with pytest.raises(RuntimeError, match="unexpected conflict"):
            await swaps.swap(2)

    asyncio.run(run())
