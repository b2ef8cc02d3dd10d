"""Sets up the cluster and proxies for a plan, runs the plan, and writes the run directory."""

import os
import shutil
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from pathlib import Path

from kvraft_chaos.cluster.access import Access
from kvraft_chaos.cluster.local import KVRAFT, ChaosCluster
from kvraft_chaos.cluster.observer import ClusterError, ObservedCluster
from kvraft_chaos.history.events import Recorder
from kvraft_chaos.history.run_directory import Mark, Marks, RunDirectory, RunError
from kvraft_chaos.negatives.catalogue import NEGATIVES
from kvraft_chaos.nemesis.plan import HealError, Plan, instrumentation_for, write_plan
from kvraft_chaos.proxy.toxiproxy_client import Proxies, ToxiproxyError, found_server
from kvraft_chaos.run.event_loops import Loops
from kvraft_chaos.run.external_cluster import Commands, ExternalCluster, operated
from kvraft_chaos.run.progress import Scoreboard
from kvraft_chaos.run.runner import Runner, pauses_clients
from kvraft_chaos.verdict.repeat_command import save_options
from kvraft_chaos.workloads.scope import Scope

LATEST = "latest"

View = Callable[[Scoreboard], AbstractContextManager[Callable[[Mark], None]]]
"""A factory for a run's progress display. It returns a context manager that yields a callback,
which is called for each fault, phase change and observation.
"""


@contextmanager
def found_proxies() -> Iterator[Proxies]:
    """Yield a client for the Toxiproxy server that the environment variables select."""
    with found_server(os.environ) as proxies:
        yield proxies


def make_directory(path: Path) -> RunDirectory:
    """Create the run directory, and make the sibling symbolic link `latest` point to it."""
    try:
        if path.exists() and (not path.is_dir() or any(path.iterdir())):
            raise RunError(f"{path} already exists and is not empty: choose another --out")
        path.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=path).close()  # an existing directory may be read-only
    except OSError as error:
        problem = f"cannot write the results to {path.absolute()}: {error.strerror}"
        raise RunError(f"{problem}; choose a writable directory with --out") from error
    with suppress(OSError):  # the run needs no link, and the parent may belong to another user
        _link_as_latest(path)
    return RunDirectory(path)


def _link_as_latest(path: Path) -> None:
    latest, new = path.parent / LATEST, path.parent / f".{LATEST}-{os.getpid()}"
    if latest.is_symlink() or not latest.exists():
        new.symlink_to(path.name)
        try:
            new.replace(latest)  # atomic, because parallel runs may update the link together
        finally:
            new.unlink(missing_ok=True)


def run(
    plan: Plan,
    path: Path,
    stop: threading.Event,
    view: View,
    *,
    proxies: Callable[[], AbstractContextManager[Proxies]] = found_proxies,
) -> RunDirectory:
    """Run a plan on a new local cluster. Raise RunError if the run cannot be executed."""
    with as_run_error(), proxies() as server:
        directory = make_directory(path)
        _play(plan, directory, stop, view, _cluster(plan, server, directory))
    return directory


@contextmanager
def opened(
    endpoints: Sequence[str], commands: Commands, access: Access
) -> Iterator[ExternalCluster]:
    """Create proxies for an external cluster. Raise RunError if the cluster is unhealthy."""
    with (
        as_run_error(),
        found_proxies() as server,
        operated(server, endpoints, commands, access) as cluster,
    ):
        yield cluster


def run_on(
    cluster: ExternalCluster,
    plan: Plan,
    path: Path,
    stop: threading.Event,
    view: View,
    *,
    options: Sequence[str],
) -> RunDirectory:
    """Run a plan on an external cluster. Raise RunError if the run cannot be executed.

    `options` are the command-line options that a repetition needs in addition to the plan.
    """
    directory = make_directory(path)
    save_options(directory, options)
    with as_run_error(), cluster.scope() as scope:
        _play(plan, directory, stop, view, nullcontext(cluster), scope=scope)
    return directory


@contextmanager
def as_run_error() -> Iterator[None]:
    """Convert errors from the cluster, from Toxiproxy and from fault removal to RunError."""
    try:
        yield
    except (ClusterError, ToxiproxyError, HealError) as error:
        text, _, logs = str(error).partition("\n")
        raise RunError(text, logs) from error


def _play(
    plan: Plan,
    directory: RunDirectory,
    stop: threading.Event,
    view: View,
    nodes: AbstractContextManager[ObservedCluster],
    *,
    scope: Scope | None = None,
) -> None:
    write_plan(plan, directory.plan)
    with (
        Recorder(directory.history) as recorder,
        view(Scoreboard(recorder)) as on_mark,
        Marks(directory.faults, on_mark) as marks,
        nodes as cluster,
        closing(Loops(own=pauses_clients(plan))) as clients,
    ):
        Runner(plan, cluster, recorder, marks, clients, stop, scope).run()


@contextmanager
def _cluster(plan: Plan, server: Proxies, directory: RunDirectory) -> Iterator[ChaosCluster]:
    """Start a cluster in a temporary directory, and keep only the nodes' logs afterwards."""
    negative = NEGATIVES[plan.negative] if plan.negative else None
    with tempfile.TemporaryDirectory(prefix="kvraft-chaos-") as folder:
        cluster = ChaosCluster(
            Path(folder) / "nodes",
            server,
            names=plan.nodes,
            command=negative.command if negative else KVRAFT,
            prefix=f"{Path(folder).name}-",  # other runs may share the Toxiproxy server
            instrumentation=instrumentation_for([step.fault for step in plan.steps]),
            temporary=Path(folder),
            http=plan.http,
        )
        try:
            with cluster:
                yield cluster
                cluster.kill_all()
        finally:
            _keep_logs(cluster, directory)


def _keep_logs(cluster: ChaosCluster, directory: RunDirectory) -> None:
    directory.logs.mkdir(exist_ok=True)
    for node in cluster.nodes.values():
        if node.log.exists():
            shutil.copy(node.log, directory.logs / f"{node.name}.log")
