"""`kvraft chaos run|check|proxy`: test a cluster or an application under injected faults."""

import logging
import os
import random
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import Any, cast

import click
from click.exceptions import Exit

from kvraft.cli.ui.arguments import path_of
from kvraft.cli.ui.durations import TIME, at_least, period_s
from kvraft.cli.ui.exit_status import failure, missing_extra
from kvraft.cli.ui.options import Commands, Settings, endpoints_of
from kvraft.cli.ui.output import console, print_json
from kvraft.cli.ui.reachability import DEFAULT_ENDPOINTS, ENDPOINTS_VARIABLE
lazy from kvraft_chaos.history.run_directory import RunDirectory
lazy from kvraft_chaos.nemesis.plan import Plan
lazy from kvraft_chaos.run.fault_proxy import FaultProxy
lazy from kvraft_chaos.run_options import Request
lazy from kvraft_chaos.verdict.judge import Judgement
lazy from kvraft_client import InvalidRequest
lazy from kvraft_client._config.connection import parse_endpoints

STATUS = {"valid": 0, "invalid": 1, "unknown": 2}
NO_VERDICT = 3
"""Exit status for errors. Statuses 1 and 2 are reserved for the verdicts invalid and unknown."""


class ChaosGroup(Commands):
    """Usage errors exit with status 3, because status 1 means that the history is invalid."""

    error_status = NO_VERDICT


app = ChaosGroup(
    name="chaos",
    help="Inject faults into a cluster, and check the clients' history for violations.",
    epilog="Exit status: 0 valid, 1 invalid, 2 unknown, 3 no verdict (see the error on stderr).",
)


def chaos_module(name: str, status: int = NO_VERDICT) -> Any:
    """Import a module of `kvraft_chaos`; explain what to install if it is missing."""
    try:
        return import_module(f"kvraft_chaos.{name}")
    except ModuleNotFoundError as error:
        if error.name is None or error.name.partition(".")[0] == "kvraft_chaos":
            raise
        raise failure(missing_extra(error.name, "chaos"), status) from error


@contextmanager
def errors_as_no_verdict() -> Iterator[None]:
    """Exit with status 3 on any error, including bugs and a closed output pipe (`| head`)."""
    errors = (
        chaos_module("history.run_directory").RunError,
        chaos_module("history.events").HistoryError,
        OSError,
    )
    try:
        yield
    except Exit:
        raise
    except (BrokenPipeError, SystemExit) as error:  # rich raises SystemExit on a broken pipe
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        raise Exit(NO_VERDICT) from error
    except errors as error:
        # Print the message unchanged, because it may include several lines of the nodes' logs.
        click.echo(f"kvraft: error: {str(error).rstrip() or type(error).__name__}", err=True)
        raise Exit(NO_VERDICT) from error
    except Exception as error:  # an uncaught error would exit with 1, which means "invalid history"
        traceback.print_exc()
        raise Exit(NO_VERDICT) from error


def names_in(text: str) -> list[str]:
    return [each.strip() for each in text.split(",") if each.strip()]


def conclude(directory: RunDirectory, *, as_json: bool, verbose: bool) -> int:
    """Check a chaos run's history, report the verdict, and return the exit status."""
    judge = chaos_module("verdict.judge")
    judgement: Judgement = judge.concluded(directory)
    out = console(to_stderr=as_json)
    for line in judge.summary(judgement, directory, verbose=verbose):
        out.print(line)
    if as_json:
        print_json({"directory": str(directory.path), **judgement.as_json()})
    return STATUS[judgement.verdict.value]


# -- run

RUNS = Path("runs")

seed_option = click.option(
    "--seed", type=int, metavar="N", help="Seed of the random faults. Default: random."
)
verbose_option = click.option(
    "--verbose", is_flag=True, help="Also print internal phases, and each passed check."
)


@app.reporting_command(
    "run",
    "kvraft chaos run --workload register --faults isolate-leader,one-way,kill "
    "--duration 60 --seed 7",
    may_reach=True,
)
@click.option(
    "--workload", metavar="NAME", help="Client workload; --list shows all. Default: register."
)
@click.option(
    "--faults",
    metavar="A,B,C",
    help="Faults to inject at random times, such as partition; '' for no faults. Default: a mix.",
)
@click.option(
    "--duration",
    type=period_s,
    metavar=TIME,
    help="Workload duration. Default: 20s, or 23s with --faults partition.",
)
@seed_option
@click.option(
    "--out",
    type=path_of,
    metavar="DIR",
    help="New or empty directory for the results. Default: runs/TIME-WORKLOAD-SEED.",
)
@click.option(
    "--plan",
    "plan_file",
    type=path_of,
    metavar="FILE",
    help="Repeat an earlier run from its plan.json.",
)
@click.option(
    "--negative",
    metavar="NAME",
    help="Run a negative control: a deliberate bug that the checker must detect.",
)
@click.option("--nodes", type=int, default=3, metavar="N", help="Number of nodes: 3 or 5.")
@click.option(
    "--storm", is_flag=True, help="Let all faults overlap, so that the cluster often has no quorum."
)
@click.option("--http", is_flag=True, help="Let clients use the nodes' HTTP ports instead of gRPC.")
@click.option(
    "--endpoints",
    metavar="HOST:PORT,...",
    help="Test this existing cluster instead of a temporary one.",
)
@click.option(
    "--on",
    multiple=True,
    metavar="ACTION=COMMAND",
    help="With --endpoints: the command line for an action on a node (kill, start, pause, "
    "resume, cut or join). {node}, {host}, {peer} and {peer_host} are substituted. Repeat for "
    "each action.",
)
@click.option("--list", "show", is_flag=True, help="List workloads, faults and negative controls.")
@verbose_option
def run(
    *,
    workload: str | None,
    faults: str | None,
    duration: float | None,
    seed: int | None,
    out: Path | None,
    plan_file: Path | None,
    negative: str | None,
    nodes: int,
    storm: bool,
    http: bool,
    endpoints: str | None,
    on: tuple[str, ...],
    show: bool,
    settings: Settings,
    as_json: bool,
    verbose: bool,
) -> None:
    """Run a workload with injected faults, then check the history for violations.

    Without --endpoints, real nodes start in a temporary directory on free ports. All links go
    through Toxiproxy: the server at $TOXIPROXY_URL, a toxiproxy-server on PATH, or the embedded
    one. The plan, history, verdict, logs and timeline are saved in --out. Ctrl-C heals the cluster
    and checks the run so far. `-o json` prints verdict.json on one line at the end, and all other
    output to stderr. Exit status: 0 valid, 1 invalid, 2 unknown, 3 no verdict.
    """
    requests = chaos_module("run_options")
    if show:
        _print_catalogue(requests.catalogue(), as_json=as_json)
        return
    with errors_as_no_verdict():
        asked = requests.Request(
            workload=workload,
            faults=None if faults is None else names_in(faults),
            seconds=duration,
            seed=seed,
            plan=plan_file,
            negative=negative,
            nodes=nodes,
            storm=storm,
            http=http,
        )

        def view(plan: Plan) -> Any:
            progress = chaos_module("run.progress")
            return progress.ProgressDisplay(console(to_stderr=as_json), plan, verbose)

        directory = _run(asked, out, view, endpoints=endpoints, on=on, settings=settings)
        status = conclude(directory, as_json=as_json, verbose=verbose)
    raise Exit(status)


def _run(
    asked: Request,
    out: Path | None,
    view: Callable[[Plan], Any],
    *,
    endpoints: str | None,
    on: Sequence[str],
    settings: Settings,
) -> RunDirectory:
    # Injected faults make clients lose their leases, so suppress the client's warnings.
    logging.getLogger("kvraft_client").addHandler(logging.NullHandler())
    session = chaos_module("run.session")

    def path(plan: Plan) -> Path:
        now = time.strftime("%Y%m%d-%H%M%S")
        return out or RUNS / f"{now}-{plan.workload}-{plan.seed}"

    with chaos_module("machine").signals_noted() as stop:
        if endpoints is None:
            given = {"on": on, "ca": settings.ca, "cert": settings.cert, "key": settings.key}
            given |= {"token-file": settings.token_file, "user": settings.user}
            for name, value in {**given, "cluster": settings.cluster}.items():
                if value:
                    raise chaos_module("history.run_directory").RunError(
                        f"--{name} needs --endpoints"
                    )
            plan = asked.build_plan()
            directory = session.run(plan, path(plan), stop, view(plan))
        else:
            commands = chaos_module("run.external_cluster").Commands(on)
            access = chaos_module("cluster.access").Access(
                {**settings.access, **settings.credential}
            )
            with session.opened(_parsed(endpoints, settings), commands, access) as cluster:
                there = replace(asked, names=cluster.names, possible=cluster.possible())
                plan = there.build_plan()
                options = ["--endpoints", endpoints, *_connection_options(settings)]
                options += [word for each in on for word in ("--on", each)]
                directory = session.run_on(
                    cluster, plan, path(plan), stop, view(plan), options=options
                )
    return cast("RunDirectory", directory)


def _connection_options(settings: Settings) -> Iterator[str]:
    """Yield the options that were given for the cluster's name, TLS and the credential."""
    for name in ("cluster", "ca", "cert", "key", "token-file", "user", "password-file"):
        value = getattr(settings, name.replace("-", "_"))
        if value is not None:
            yield from (f"--{name}", value)
    if settings.allow_cleartext:
        yield "--allow-cleartext"


def _print_catalogue(catalogue: dict[str, list[dict[str, str | None]]], *, as_json: bool) -> None:
    if as_json:
        print_json(catalogue)
        return
    width = max(len(str(each["name"])) for entries in catalogue.values() for each in entries)
    for kind, entries in catalogue.items():
        click.echo(f"{kind}:")
        for each in entries:
            lacks = f" (unavailable: {each['lacks']})" if each.get("lacks") else ""
            click.echo(f"  {each['name']:<{width}}  {each['sentence']}{lacks}")


# -- check


@app.reporting_command("check", "kvraft chaos check runs/latest")
@click.argument("directory", type=path_of, metavar="DIR", help="The directory of a run.")
@verbose_option
def check(directory: Path, *, as_json: bool, verbose: bool) -> None:
    """Check the history of a saved chaos run again, and regenerate its timeline.

    `-o json` prints verdict.json on one line at the end, and all other output to stderr. Exit
    status: 0 valid, 1 invalid, 2 unknown, 3 no verdict (missing or damaged files).
    """
    with errors_as_no_verdict():
        run = chaos_module("history.run_directory").RunDirectory(directory)
        status = conclude(run, as_json=as_json, verbose=verbose)
    raise Exit(status)


# -- proxy


@app.reporting_command(
    "proxy", "kvraft chaos proxy --endpoints 127.0.0.1:4379,127.0.0.1:4389,127.0.0.1:4399"
)
@click.option(
    "--endpoints",
    metavar="HOST:PORT,...",
    help=f"The cluster's client addresses. Default: ${ENDPOINTS_VARIABLE}, or {DEFAULT_ENDPOINTS}.",
)
@click.option(
    "--listen",
    type=click.IntRange(min=0),
    metavar="PORT",
    help="The proxy's first port. Default: any free ports.",
)
@click.option("--faults", metavar="A,B,C", help="Faults to inject; '' for no faults. Default: all.")
@seed_option
@click.option(
    "--duration",
    type=at_least(0.1),
    metavar=TIME,
    help="Stop after this time. Default: run until Ctrl-C.",
)
@click.option(
    "--lose-replies",
    type=click.FloatRange(min=0.0, max=1.0),
    default=0.0,
    metavar="SHARE",
    help="Fraction of calls whose response is dropped, 0 to 1.",
)
@click.option(
    "--repeat-requests",
    type=click.FloatRange(min=0.0, max=1.0),
    default=0.0,
    metavar="SHARE",
    help="Fraction of calls that are sent twice, 0 to 1.",
)
@click.option(
    "--interactive", is_flag=True, help="Read commands such as 'cut leader' or 'heal' from stdin."
)
@click.option("--list", "show", is_flag=True, help="List all faults and their parameters.")
def proxy(
    *,
    endpoints: str | None,
    listen: int | None,
    faults: str | None,
    seed: int | None,
    duration: float | None,
    lose_replies: float,
    repeat_requests: float,
    interactive: bool,
    show: bool,
    as_json: bool,
) -> None:
    """Run a fault-injecting proxy between your application and a cluster.

    The proxy opens a local port for each node, using Toxiproxy as `chaos run` does; it needs no
    root and no container. Faults are random or given with --interactive. --lose-replies and
    --repeat-requests affect single calls, and do not work with TLS. kvraft clients connect only to
    their given endpoints, so they cannot bypass the proxy. `-o json` prints the endpoints on one
    line. Ctrl-C heals all faults and exits. Exit status 3 if the proxy cannot start.
    """
    with errors_as_no_verdict():
        front = chaos_module("run.fault_proxy")
        if show:
            _print_faults(front.FAULTS, as_json=as_json)
            return
        asked = front.ProxyOptions(
            endpoints=_parsed(endpoints),
            first_port=listen or None,
            faults=list(front.FAULTS) if faults is None else names_in(faults),
            seed=random.randrange(1 << 32) if seed is None else seed,
            calls=chaos_module("proxy.call_proxy").CallFaults(lose_replies, repeat_requests),
            seconds=duration,
            commands=sys.stdin.fileno() if interactive else None,
        )
        _play(front, asked, as_json=as_json)


def _play(module: Any, asked: Any, *, as_json: bool) -> None:
    out = console(to_stderr=as_json)

    def say(line: str) -> None:
        out.print(line)
        out.file.flush()

    def opening(front: FaultProxy) -> None:
        for name in front.names:
            say(f"{name}  {front.endpoint(name)} -> {front.addresses[name]}")
        say(f"seed {asked.seed}; Toxiproxy {front.server.version()}; Ctrl-C heals and exits")
        say("set this for your application:")
        say(f"export {ENDPOINTS_VARIABLE}={front.endpoints}")
        if as_json:
            print_json({"endpoints": front.endpoints, "seed": asked.seed})

    with chaos_module("machine").signals_noted() as stop:
        module.play(asked, stop, opening, say)
    say("healed and stopped")


def _parsed(endpoints: str | None, settings: Settings | None = None) -> tuple[str, ...]:
    """Return the nodes' addresses. The proxy has no `settings`, because it only forwards bytes."""
    try:
        given = endpoints_of(endpoints)
        if settings is not None:
            settings.check_scheme(given)
        return parse_endpoints(given)
    except (InvalidRequest, click.BadParameter) as error:
        raise chaos_module("history.run_directory").RunError(str(error)) from error


def _print_faults(catalogue: dict[str, Any], *, as_json: bool) -> None:
    if as_json:
        rows = [(each.name, each.sentence, list(each.takes)) for each in catalogue.values()]
        print_json([dict(zip(("fault", "sentence", "takes"), row, strict=True)) for row in rows])
        return
    width = max(map(len, catalogue))
    for each in catalogue.values():
        click.echo(f"{each.name:<{width}}  {each.sentence} ({', '.join(each.takes)})")
