"""pytest fixtures for applications that use kvraft.

pytest imports this module in every run. Placing it in `kvraft_client` would load gRPC each time.
"""

import os
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from kvraft_client.testing import History, LocalCluster, MemoryStore

SCOPE = "kvraft_cluster_scope"
ENDPOINTS = "KVRAFT_ENDPOINTS"
_LOCK_VARIABLES = ("KVRAFT_LOCK", "KVRAFT_FENCE")
"""The variables that pytest inherits if it runs under `kvraft lock`."""
_OUTER_ENDPOINTS = pytest.StashKey[list[str]]()
"""The values of KVRAFT_ENDPOINTS before the first test, from the shell or set during imports."""

is_collecting = False
"""Whether pytest is importing tests. A client without endpoints then uses an in-memory store."""


def pytest_addoption(parser: pytest.Parser) -> None:
    text = "scope of the kvraft_cluster fixture: function (default), module or session"
    parser.addini(SCOPE, text, default="function")


@pytest.hookimpl(tryfirst=True)  # run before other plugins, which may import the application
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    _set_collecting(early_config, on=True)
    early_config.add_cleanup(lambda: _set_collecting(early_config, on=False))


@pytest.hookimpl(tryfirst=True)  # run before pytest-asyncio, which the extra `chaos` installs
def pytest_configure(config: pytest.Config) -> None:
    """Hide pytest-asyncio's request for a setting, if the tests have no configuration file."""
    if config.inipath is None:
        warnings.filterwarnings(
            "ignore", ".*asyncio_default_fixture_loop_scope", DeprecationWarning
        )


def pytest_collection_finish(session: pytest.Session) -> None:
    _set_collecting(session.config, on=False)


def _set_collecting(config: pytest.Config, *, on: bool) -> None:
    global is_collecting  # noqa: PLW0603 - the client reads it, so that this module need not load it
    is_collecting = on
    config.stash.setdefault(_OUTER_ENDPOINTS, []).append(os.environ.get(ENDPOINTS, ""))


def _scope(fixture_name: str, config: pytest.Config) -> Any:
    del fixture_name
    scope = config.getini(SCOPE)
    if scope not in {"function", "class", "module", "package", "session"}:
        raise pytest.UsageError(f"{SCOPE} must be function, module or session, got {scope!r}")
    return scope


def _testing(name: str) -> Any:
    try:
        return getattr(import_module("kvraft_client.testing"), name)
    except ImportError as error:
        return pytest.fail(str(error), pytrace=False)


def hide_client_variables(patch: pytest.MonkeyPatch) -> None:
    """Remove the shell's credentials, TLS files, cluster name and lock from the environment."""
    credential = import_module("kvraft_client._config.credential")
    for name in (
        *import_module("kvraft_client._config.variables").VARIABLES.values(),
        *credential.VARIABLES.values(),
        credential.CLEARTEXT_VARIABLE,
        *_LOCK_VARIABLES,
    ):
        patch.delenv(name, raising=False)


@contextmanager
def _isolated(endpoints: str, patch: pytest.MonkeyPatch, config: pytest.Config) -> Iterator[None]:
    """Point the environment and the application's existing clients to a fixture's endpoints."""
    # An earlier fixture may have set the variable too, for example from a .env file.
    replaced = [*config.stash.get(_OUTER_ENDPOINTS, []), os.environ.get(ENDPOINTS, "")]
    undo = patch.undo

    def redirect() -> None:
        hide_client_variables(patch)
        patch.setenv(ENDPOINTS, endpoints)

    def undo_and_redirect() -> None:
        undo()
        redirect()

    redirect()
    isolation = import_module("kvraft_client.testing.isolation")
    with isolation.isolated(endpoints, replaced), pytest.MonkeyPatch.context() as own:
        # The test shares `patch`, so that all changes of a variable are undone in reverse order.
        # If the test calls `undo` itself, the shell's cluster must stay hidden.
        own.setattr(patch, "undo", undo_and_redirect)
        yield


@pytest.fixture
def kvraft_store(
    monkeypatch: pytest.MonkeyPatch, pytestconfig: pytest.Config
) -> Iterator[MemoryStore]:
    """A new in-memory store for each test, which replaces the application's cluster.

    `Client("memory:")` and $KVRAFT_ENDPOINTS point to this store. Clients kept from an earlier
    test, and clients of the cluster in the shell's $KVRAFT_ENDPOINTS, are redirected to it too.
    """
    with _testing("MemoryStore")() as store, _isolated(store.endpoints, monkeypatch, pytestconfig):
        yield store


@pytest.fixture(scope=_scope)
def _kvraft_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    cluster = _testing("LocalCluster")
    with cluster(tmp_path_factory.mktemp("kvraft") / "nodes") as nodes:
        yield nodes


@pytest.fixture
def kvraft_cluster(
    _kvraft_nodes: LocalCluster, monkeypatch: pytest.MonkeyPatch, pytestconfig: pytest.Config
) -> Iterator[LocalCluster]:
    """A local three-node cluster with fault injection, which replaces the application's cluster.

    $KVRAFT_ENDPOINTS points to this cluster, also in child processes, and the shell's credentials
    are hidden. Existing clients are redirected as by `kvraft_store`.

    Each test gets a new cluster, unless the ini file sets `kvraft_cluster_scope = session`. A
    shared cluster is healed after each test, and keeps its data.
    """
    with _isolated(_kvraft_nodes.endpoints, monkeypatch, pytestconfig):
        yield _kvraft_nodes
    # pytest shows this output if the test fails.
    print(f"logs of the kvraft nodes: {_kvraft_nodes.folder}/*.log")  # noqa: T201
    if pytestconfig.getini(SCOPE) != "function":
        _kvraft_nodes.heal()


@pytest.fixture
def kvraft_history(tmp_path_factory: pytest.TempPathFactory) -> Iterator[History]:
    """Record the application's calls in `history.jsonl` in a temporary directory."""
    history = _testing("History")(tmp_path_factory.mktemp("kvraft") / "history.jsonl")
    yield history
    history.close()
