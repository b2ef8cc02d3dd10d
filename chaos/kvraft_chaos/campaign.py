"""Executes many chaos runs with consecutive seeds, and prints a table of the results.

Usage: `python -m kvraft_chaos.campaign --histories 200 --seconds 20 --jobs 2 --out DIR`.

The campaign cycles through the workloads, with random faults. In every fourth run, faults may
overlap freely. An interrupted campaign continues where it stopped. Each run adds a line to
`results.jsonl`, and the run's directory is kept only if a check did not pass. The table is also
written to `campaign.md` and `campaign.json`.

The exit status is 0 if all runs are valid, 1 if any is invalid, 2 if any is unknown, and 3 if some
runs did not finish.
"""

import argparse
import json
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from random import Random
from typing import Any, NoReturn

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

from kvraft_chaos.checkers.verdict import Verdict
from kvraft_chaos.machine import signals_noted
from kvraft_chaos.nemesis.plan import FAULTS, unsupported
from kvraft_chaos.workloads.catalogue import WORKLOADS

# -- Executing one run in a subprocess


FAULTS_A_HISTORY = 4
"""Number of different faults that each run injects. Over many runs, this covers many
combinations.
"""
OVERHEAD_SECONDS = 120.0
"""Extra time that each run gets for startup, fault removal, final reads and checking."""
SHUTDOWN_SECONDS = 60.0
"""Time that a run gets after SIGTERM to remove its faults, check its history and exit."""
POLL_SECONDS = 0.2
STORM_EVERY = 4
"""Every fourth run lets faults overlap freely. The other runs disable one node at a time."""


@dataclass(frozen=True, slots=True)
class HistorySettings:
    """The settings of one run. The fault plan is derived from the seed."""

    seed: int
    workload: str
    faults: tuple[str, ...]
    seconds: float
    storm: bool = False


@dataclass(frozen=True, slots=True)
class Result:
    """The result of one run, stored as one line of `results.jsonl`."""

    seed: int
    workload: str
    faults: Sequence[str]
    seconds: float
    verdict: str
    operations: int
    unknown: int
    leader_ms: int | None
    operations_ms: int | None
    why: str
    """The explanation from the first check that did not pass, or an empty string."""
    directory: str | None
    """The name of the run directory, or None if the run was valid and its directory was deleted."""
    storm: bool = True
    """Whether faults could overlap freely. The default is True because older result files lack this
    field, and faults always overlapped in those runs.
    """
    silent_ms: int | None = None
    """The longest period in which no operation succeeded although a quorum was available."""


class NoVerdictError(Exception):
    """A run exited without a verdict. The message contains the last line of its error output."""


class StoppedError(Exception):
    """A run was stopped, because the user interrupted the campaign or the run timed out."""


def draw(
    seeds: range, workloads: Sequence[str], faults: Sequence[str], seconds: float
) -> list[HistorySettings]:
    """Return the settings of all runs, cycling through the workloads with different faults.

    About one run in four lets faults overlap freely. The positions of these runs shift in each
    cycle, so that every workload is eventually tested with overlapping faults.
    """
    return [
        HistorySettings(
            seed,
            workloads[number % len(workloads)],
            tuple(
                Random(f"campaign-{seed}").sample(list(faults), min(FAULTS_A_HISTORY, len(faults)))
            ),
            seconds,
            storm=sum(divmod(number, len(workloads))) % STORM_EVERY == STORM_EVERY - 1,
        )
        for number, seed in enumerate(seeds)
    ]


def run_history(settings: HistorySettings, folder: Path, stop: threading.Event) -> Result:
    """Execute and check one run. Delete the run's directory if all checks pass."""
    directory = folder / f"seed-{settings.seed}"
    shutil.rmtree(directory, ignore_errors=True)  # an interrupted campaign may have left files
    verdict = _run(settings, directory, stop)
    result = _result(settings, directory, verdict)
    if result.directory is None:
        shutil.rmtree(directory)
    return result


def _result(settings: HistorySettings, directory: Path, verdict: Mapping[str, Any]) -> Result:
    bad = [each for each in verdict["findings"] if each["verdict"] != "valid"]
    return Result(
        **asdict(settings),
        verdict=verdict["verdict"],
        operations=verdict["operations"],
        unknown=verdict["unknown"],
        leader_ms=verdict["recovery"]["leader_ms"],
        operations_ms=verdict["recovery"]["operations_ms"],
        silent_ms=verdict["silent_ms"],
        why=f"{bad[0]['checker']}: {bad[0]['sentence']}" if bad else "",
        directory=directory.name if bad else None,
    )


def command(settings: HistorySettings, directory: Path) -> list[str]:
    """Return the command line that repeats one run outside the campaign."""
    options = ["--workload", settings.workload, "--faults", ",".join(settings.faults)]
    options += ["--duration", f"{settings.seconds:g}", "--seed", str(settings.seed)]
    options += ["--storm"] if settings.storm else []
    return ["kvraft", "chaos", "run", *options, "--out", str(directory)]


def _run(settings: HistorySettings, directory: Path, stop: threading.Event) -> Mapping[str, Any]:
    words = [sys.executable, "-P", "-m", *command(settings, directory), "--json"]
    with subprocess.Popen(  # noqa: S603  (our own command)
        words,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        # keep Ctrl-C from reaching the run, because the campaign stops its runs itself
        start_new_session=True,
    ) as process:
        left_s = settings.seconds + OVERHEAD_SECONDS
        while True:
            try:
                out, errors = process.communicate(timeout=POLL_SECONDS)
                break
            except subprocess.TimeoutExpired:
                left_s -= POLL_SECONDS
                if stop.is_set() or left_s < 0:
                    _end(process)
                    raise StoppedError(f"seed {settings.seed} was stopped") from None
    try:
        verdict: Mapping[str, Any] = json.loads(out)
    except ValueError:
        last = errors.strip().splitlines()[-1:] or [f"exit status {process.returncode}"]
        raise NoVerdictError(f"seed {settings.seed}: {last[0]}") from None
    return verdict


def _end(process: subprocess.Popen[str]) -> None:
    """Stop a run with SIGTERM, so that it can stop its nodes. Kill it if it does not exit in
    time.
    """
    process.terminate()
    try:
        process.communicate(timeout=SHUTDOWN_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        process.communicate()


# -- The result table, as JSON and as Markdown


ALL = "all"
HEAD = (
    "workload",
    "histories",
    "operations",
    "unknown",
    "valid",
    "invalid",
    "unknown verdicts",
    "longest outage with a quorum",
    "longest time to a leader",
    "longest time to full recovery",
)


def rows(results: Iterable[Result], workloads: Sequence[str]) -> list[dict[str, Any]]:
    """Return one table row for each workload, followed by a row of totals."""
    given = list(results)
    by_workload = {name: [each for each in given if each.workload == name] for name in workloads}
    return [
        _row(name, found)
        for name, found in {**by_workload, ALL: given}.items()
        if found or name == ALL
    ]


def _row(name: str, results: Sequence[Result]) -> dict[str, Any]:
    operations = sum(each.operations for each in results)
    unknown = sum(each.unknown for each in results)
    verdicts = [each.verdict for each in results]
    return {
        "workload": name,
        "histories": len(results),
        "operations": operations,
        "unknown_share": round(unknown / operations, 5) if operations else 0.0,
        "valid": verdicts.count("valid"),
        "invalid": verdicts.count("invalid"),
        "unknown": verdicts.count("unknown"),
        "worst_silent_ms": _worst(each.silent_ms for each in results),
        "worst_leader_ms": _worst(each.leader_ms for each in results),
        "worst_operations_ms": _worst(each.operations_ms for each in results),
    }


def _worst(figures: Iterable[int | None]) -> int | None:
    return max((each for each in figures if each is not None), default=None)


def markdown(table: Sequence[Mapping[str, Any]]) -> str:
    """Format the table as Markdown, for the terminal and for `campaign.md`."""
    lines = [f"| {' | '.join(HEAD)} |", "|---" + "|---:" * (len(HEAD) - 1) + "|"]
    for row in table:
        cells = (
            row["workload"],
            f"{row['histories']:,}",
            f"{row['operations']:,}",
            f"{row['unknown_share']:.2%}",
            row["valid"],
            row["invalid"],
            row["unknown"],
            _seconds(row["worst_silent_ms"]),
            _seconds(row["worst_leader_ms"]),
            _seconds(row["worst_operations_ms"]),
        )
        lines.append(f"| {' | '.join(str(cell) for cell in cells)} |")
    return "\n".join(lines) + "\n"


def _seconds(ms: int | None) -> str:
    return "-" if ms is None else f"{ms / 1_000:.2f} s"


# -- The command


RESULTS = "results.jsonl"
NOT_ALL_RUN = 3
SECONDS_MIN = 5.0
"""Minimum duration of a run with faults."""


def main(arguments: list[str] | None = None) -> int:
    """Execute the runs that have no result yet, write the table, and return the exit status."""
    options = _options(arguments)
    options.out.mkdir(parents=True, exist_ok=True)
    missing = unsupported(FAULTS)
    faults = [name for name in FAULTS if name not in missing]
    seeds = range(options.first_seed, options.first_seed + options.histories)
    histories = draw(seeds, list(WORKLOADS), faults, options.seconds)
    console = Console(stderr=True, highlight=False, soft_wrap=True, markup=False, emoji=False)
    for name, word in missing.items():
        console.print(f"without {name}: this machine lacks {word}")
    results = _read(options.out / RESULTS)
    left = [each for each in histories if each.seed not in results]
    others = {each.seconds for each in results.values()} - {options.seconds}
    if others:
        console.print(f"{options.out} has histories of {others.pop():g} s: choose another --out")
        return NOT_ALL_RUN
    with signals_noted() as stop, (options.out / RESULTS).open("a", buffering=1) as file:
        for result in _run_all(left, options.out, options.jobs, console, stop):
            results[result.seed] = result
            file.write(json.dumps(asdict(result)) + "\n")
    found = [results[each.seed] for each in histories if each.seed in results]
    table = rows(found, list(WORKLOADS))
    (options.out / "campaign.json").write_text(json.dumps(table, indent=1) + "\n")
    (options.out / "campaign.md").write_text(markdown(table))
    sys.stdout.write(markdown(table))
    return _status(found, len(histories))


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        """Report a usage error with exit status 3.

        The usual status 2 is not available, because this command uses it for the verdict "unknown".
        """
        self.exit(NOT_ALL_RUN, f"{self.prog}: error: {message}\n")


def _options(arguments: list[str] | None) -> argparse.Namespace:
    parser = _Parser(
        prog="python -m kvraft_chaos.campaign",
        description="Execute many chaos runs, and print a table of the results.",
    )
    add = parser.add_argument
    add("--histories", type=int, default=200, help="number of runs (default 200)")
    add("--seconds", type=float, default=20.0, help="duration of each run (default 20)")
    add("--jobs", type=int, default=1, help="parallel runs, each needing a core (default 1)")
    add("--first-seed", type=int, default=1, help="seed of the first run (default 1)")
    add(
        "--out",
        type=Path,
        required=True,
        metavar="DIR",
        help="directory for the results; an interrupted campaign in it is continued",
    )
    options = parser.parse_args(arguments)
    if options.histories < 1 or options.jobs < 1:
        parser.error("--histories and --jobs must be at least 1")
    if not SECONDS_MIN <= options.seconds < float("inf"):
        parser.error(f"--seconds must be at least {SECONDS_MIN:g}")
    return options


def _read(path: Path) -> dict[int, Result]:
    """Return the stored results by seed.

    An incomplete last line is removed from the file, so the campaign repeats that run.
    """
    if not path.exists():
        return {}
    whole = [line for line in path.read_text().splitlines(keepends=True) if line.endswith("\n")]
    path.write_text("".join(whole))
    return {result.seed: result for result in (Result(**json.loads(line)) for line in whole)}


def _run_all(
    left: list[HistorySettings], folder: Path, jobs: int, console: Console, stop: threading.Event
) -> Iterator[Result]:
    """Execute the runs in parallel, and yield each result when its run finishes."""
    with _progress(console, len(left)) as report, ThreadPoolExecutor(jobs) as pool:

        def one(settings: HistorySettings) -> Result:
            if stop.is_set():
                raise StoppedError
            return run_history(settings, folder, stop)

        for future in as_completed([pool.submit(one, each) for each in left]):
            try:
                result = future.result()
            except NoVerdictError as error:
                report(f"no verdict: {error}", None)
                continue
            except StoppedError:
                continue
            line = f"seed {result.seed} {result.workload}: {result.verdict} {result.why}"
            report(line.rstrip(), Verdict(result.verdict))
            yield result


@contextmanager
def _progress(console: Console, total: int) -> Iterator[Callable[[str, Verdict | None], None]]:
    """Yield a function that reports a finished run, given a line of text and the verdict.

    On a terminal, the function advances a progress bar and prints only the runs that are not valid.
    Otherwise it prints a line for every run.
    """
    if not console.is_terminal:
        yield lambda line, _verdict: console.print(line)
        return
    columns = (
        BarColumn(),
        MofNCompleteColumn(),
        TimeRemainingColumn(),
        TextColumn("{task.description}", markup=False),
    )
    with Progress(*columns, console=console, transient=True) as progress:
        task = progress.add_task("", total=total)

        def report(line: str, verdict: Verdict | None) -> None:
            progress.update(task, advance=1, description=line[:60])
            if verdict is not Verdict.VALID:
                console.print(line)

        yield report


def _status(results: list[Result], planned: int) -> int:
    verdicts = {each.verdict for each in results}
    if "invalid" in verdicts:
        return 1
    if len(results) < planned:
        return NOT_ALL_RUN
    return 2 if "unknown" in verdicts else 0


if __name__ == "__main__":
    sys.exit(main())
