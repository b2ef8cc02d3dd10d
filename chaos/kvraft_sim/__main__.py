"""Command line of the simulator: `python -m kvraft_sim --seeds A-B`."""

import argparse
import json
import sys
import time
from contextlib import closing
from pathlib import Path

from kvraft_chaos.history.run_directory import RunError
from kvraft_chaos.nemesis.plan import PlanError, read_plan
from kvraft_chaos.run_options import known
from kvraft_chaos.workloads.catalogue import WORKLOADS
from kvraft_sim import failure_file, report
from kvraft_sim.mutants import MUTANTS
from kvraft_sim.report import shown
from kvraft_sim.runs import (
    found_by_schedule,
    load_release,
    run_seeds,
    silence_loggers,
    try_mutants,
)
from kvraft_sim.scenarios.campaign import Run
from kvraft_sim.scenarios.catalogue import SCENARIOS, WITH_OWN_FAULTS, WORKLOAD_NAMES

SEEDS = range(1, 21)
MUTANT_SEEDS = range(1, 6)
"""Default seeds for `--mutants`, which tests deliberately injected bugs. A few seeds suffice,
because each bug has a scripted test that detects it. The seeds only show how often random faults
expose the bug.
"""
TRACE_LINES = 40
"""Number of log lines to print from the first failed run."""
PASSED, FAILED, NOT_REPEATED = 0, 1, 3
"""Exit statuses of the simulator. In addition, status 2 means an invalid command line."""


def seeds_of(text: str) -> range:
    """Parse `A-B` (both included) or a single seed."""
    first, _, last = text.partition("-")
    try:
        seeds = range(int(first), int(last or first) + 1)
    except ValueError:
        raise argparse.ArgumentTypeError(f"invalid seeds {text!r}: use A-B or one number") from None
    if not seeds:
        raise argparse.ArgumentTypeError(
            f"invalid seeds {text!r}: the first is greater than the last"
        )
    return seeds


def _jobs(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"invalid number of jobs {text!r}: use 1 or more")
    return int(text)


def _arguments(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m kvraft_sim",
        description="Test the real server code under random faults, with simulated time, disks "
        "and networks. Each seed determines one reproducible run.",
        epilog="Example: --seeds 1-200 --jobs 2. The exit status is 0 if all checks passed, 1 if a "
        "check failed, 2 for invalid arguments, and 3 if --replay did not reproduce a run although "
        "the code is unchanged.",
    )
    parser.add_argument(
        "--seeds",
        type=seeds_of,
        metavar="A-B",
        help="range of seeds to run, or a single seed (default: 1-20, or 1-5 with --mutants)",
    )
    parser.add_argument(
        "--nodes", type=int, choices=(3, 5, 7), default=3, help="number of nodes (default: 3)"
    )
    _add_workload_options(parser)
    parser.add_argument(
        "--jobs", type=_jobs, default=1, metavar="N", help="number of worker processes (default: 1)"
    )
    parser.add_argument("--json", action="store_true", help="print the report as JSON")
    parser.add_argument("--trace", action="store_true", help="print the log of the first run")
    parser.add_argument(
        "--keep",
        type=Path,
        metavar="DIR",
        help="write a failure file for each failed run to DIR, for use with --replay",
    )
    _add_modes(parser)
    options = parser.parse_args(arguments)
    if options.workload and (options.mutants or options.replay):
        parser.error("--workload cannot be combined with --mutants or --replay")
    settings = (options.workload, options.upgrade_from, options.liveness, options.keep)
    if options.plan and (options.mutants or options.replay or any(settings)):
        parser.error(
            "--plan cannot be combined with --mutants, --replay, --workload, --upgrade-from, "
            "--liveness or --keep"
        )
    if options.workload in WITH_OWN_FAULTS and (options.liveness or options.upgrade_from):
        parser.error(
            f"--workload {options.workload} cannot be combined with --liveness or --upgrade-from, "
            "because it injects its own faults"
        )
    if options.liveness and (options.mutants or options.replay or options.upgrade_from):
        parser.error("--liveness cannot be combined with --mutants, --replay or --upgrade-from")
    return options


def _add_modes(parser: argparse.ArgumentParser) -> None:
    """Add the mutually exclusive options for mutation testing and for replaying a failure."""
    which = parser.add_mutually_exclusive_group()
    which.add_argument(
        "--mutant",
        choices=MUTANTS,
        metavar="NAME",
        help="inject the named bug (a mutant), and stop at the first failed run",
    )
    which.add_argument(
        "--list-mutants", action="store_true", help="list the bugs that can be injected"
    )
    which.add_argument(
        "--mutants",
        action="store_true",
        help="inject each bug in turn, and exit with status 1 if any is not detected",
    )
    which.add_argument(
        "--replay", type=Path, metavar="FILE", help="repeat the run in a failure file"
    )


def _add_workload_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that replace the default random workload or the default random faults."""
    scenarios = ", ".join(f"{name} ({each.summary})" for name, each in SCENARIOS.items())
    parser.add_argument(
        "--workload",
        choices=WORKLOAD_NAMES,
        metavar="NAME",
        help=f"run a named client workload ({', '.join(WORKLOADS)}), or a scenario: "
        f"{scenarios}; the default is a random mix of client operations",
    )
    parser.add_argument(
        "--upgrade-from",
        type=Path,
        metavar="DIR",
        help="simulate a rolling upgrade from the older release whose source code is in DIR",
    )
    parser.add_argument(
        "--plan",
        type=Path,
        metavar="FILE",
        help="take the nodes, workload and faults from the plan.json of a test on real processes",
    )
    parser.add_argument(
        "--liveness",
        action="store_true",
        help="keep a minority of the nodes faulty, and check that the majority serves clients",
    )


def main(arguments: list[str] | None = None) -> int:
    """Run the simulator with the given command line, and return the exit status."""
    options = _arguments(arguments)
    silence_loggers()
    if options.list_mutants:
        return _list_mutants(options)
    if options.mutants:
        return _try_mutants(options)
    if options.replay:
        return _replay(options)
    try:
        load_release(options.upgrade_from)
        options.plan = options.plan and known(read_plan(options.plan))
    except (FileNotFoundError, PlanError, RunError) as error:
        sys.stderr.write(f"{error}\n")
        return 2
    return _campaign(options)


def _out(text: str) -> None:
    sys.stdout.write(text)


def _list_mutants(options: argparse.Namespace) -> int:
    if options.json:
        listed = [{"name": each.name, "mistake": each.mistake} for each in MUTANTS.values()]
        _out(json.dumps({"mutants": listed}) + "\n")
    else:
        width = max(map(len, MUTANTS)) + 2
        _out("".join(f"{each.name:{width}}{each.mistake}\n" for each in MUTANTS.values()))
    return PASSED


def _try_mutants(options: argparse.Namespace) -> int:
    tried = try_mutants(
        list(MUTANTS), options.seeds or MUTANT_SEEDS, size=options.nodes, jobs=options.jobs
    )
    verdicts = list(shown(tried, len(MUTANTS), "mutants"))
    if options.json:
        _out(json.dumps(report.mutants_json(verdicts)) + "\n")
    else:
        report.print_mutants(verdicts)
    return PASSED if all(each.caught for each in verdicts) else FAILED


def _campaign(options: argparse.Namespace) -> int:
    begun = time.perf_counter()
    seeds = options.seeds or SEEDS
    runs = run_seeds(
        seeds,
        size=options.nodes,
        mutant=options.mutant,
        jobs=options.jobs,
        workload=options.workload,
        released=options.upgrade_from,
        planned=options.plan,
        liveness=options.liveness,
    )
    done: list[Run] = []
    with closing(shown(runs, len(seeds), "seeds")) as following:
        for run in following:
            needs_details = run.violations or (options.trace and not done)
            done.append(run if needs_details else run.without_details())
            if options.mutant and run.violations:
                break
    figures = report.figures(done, time.perf_counter() - begun, options.jobs)
    failed = [run for run in done if run.violations]
    by_seeds_alone = failed or not options.mutant or options.workload or options.plan
    finding = "" if by_seeds_alone else _schedule_finding(options.mutant)
    if options.workload:
        figures = {"workload": options.workload} | figures
    counted = SCENARIOS[options.workload].counted if options.workload in SCENARIOS else ()
    figures |= {name: sum(run.counts.get(name, 0) for run in done) for name in counted}
    if options.plan:
        figures["not_simulated"] = sorted({each for run in done for each in run.skipped})
    if options.mutant:
        figures |= {"mutant": options.mutant, "schedule": finding or None}
    if options.keep:
        figures["files"] = [_keep(run, options) for run in failed]
    _out(json.dumps(figures) + "\n" if options.json else report.lines(figures))
    if failed and not options.json:
        _explain(failed[0])
    if options.trace and not options.json:
        _out("".join(f"{line}\n" for line in done[0].log))
    return FAILED if failed or finding else PASSED


def _schedule_finding(name: str) -> str:
    """Run the scripted test that must detect an injected bug. Return the test's name and the
    violation that it found, or an empty string if the test missed the bug.
    """
    mutant = MUTANTS[name]
    found = mutant.finding in found_by_schedule(mutant)
    return f"{mutant.schedule}: {mutant.finding}" if found else ""


def _keep(run: Run, options: argparse.Namespace) -> str:
    sys.stderr.write(f"seed {run.seed} failed; shrinking its faults, which can take minutes\n")
    return str(failure_file.save(failure_file.describe(run, options.mutant), options.keep))


def _explain(run: Run) -> None:
    _out(f"first failing seed: {run.seed}\n")
    _out("".join(f"    {line}\n" for line in run.last_log_lines(TRACE_LINES)))
    for violation in run.violations:
        _out(f"  {violation.time:9.4f} {violation.kind}: {violation.detail}\n")


def _replay(options: argparse.Namespace) -> int:
    try:
        failure = failure_file.load(options.replay)
        load_release(failure.released)
    except (FileNotFoundError, failure_file.FailureFileError) as error:
        sys.stderr.write(f"{error}\n")
        return 2
    runs = failure_file.replay(failure)
    same, exact = failure_file.same_code(failure), failure_file.repeats(failure, runs)
    kinds = [violation.kind for violation in runs[-1].violations]
    if options.json:
        summary = {"seed": failure.seed, "violations": kinds, "same_code": same, "exact": exact}
        _out(json.dumps(summary) + "\n")
    else:
        clients = f", workload {failure.workload}" if failure.workload else ""
        clients += ", liveness" if failure.liveness else ""
        clients += f", upgrade from {failure.released}" if failure.released else ""
        _out(f"seed {failure.seed}, {failure.size} nodes{clients}, ")
        _out(f"mutant: {failure.mutant or 'none'}\n")
        _out("".join(f"  {fault}\n" for fault in failure.shrunk))
        _out(
            "same code as the recorded run\n"
            if same
            else f"recorded with other code: {failure.versions}\n"
        )
        _out(f"the same trace: {'yes' if exact else 'no'}\n")
        for run in filter(lambda run: run.violations, runs[-1:]):
            _explain(run)
    if same and not exact:
        return NOT_REPEATED
    return FAILED if any(run.violations for run in runs) else PASSED


if __name__ == "__main__":
    raise SystemExit(main())
