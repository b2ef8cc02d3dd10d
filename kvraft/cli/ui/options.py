"""Registers commands and their shared options, which may precede or follow the command name."""

import os
import shlex
import signal
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any
lazy from difflib import get_close_matches

import click

from kvraft.cli.imports import import_lazily, importing
from kvraft.cli.ui.credentials import credential_advice, credential_arguments, credential_variables
from kvraft.cli.ui.durations import TIME, period_s
from kvraft.cli.ui.exit_status import note, noting
from kvraft.cli.ui.help_pages import Group, Page, SharedOption
from kvraft.cli.ui.reachability import (
    DEFAULT_ENDPOINTS,
    ENDPOINTS_VARIABLE,
    NoEndpointReachable,
    absence_of,
)
from kvraft_client._config.endpoint_list import check_scheme
from kvraft_client.errors import DeadlineExceeded, Unreachable
lazy from kvraft_client import AsyncClient, Client, NodeStatus
lazy from kvraft_client._config.connection import DEFAULT_TIMEOUT_S
lazy from kvraft_client._process.lazy_imports import for_command

CLUSTER_VARIABLE = "KVRAFT_CLUSTER"
AROUND = " \t\r\n\"'"
"""Whitespace and quotes to strip from a value, because Docker's env files do not remove them."""
TLS_VARIABLES = {"ca": "KVRAFT_TLS_CA", "cert": "KVRAFT_TLS_CERT", "key": "KVRAFT_TLS_KEY"}
"""The environment variable that supplies each TLS option's default."""
NODES_CA = "KVRAFT_CLIENT_TLS_CA"
"""The node's CA setting, which users sometimes set for a client instead of KVRAFT_TLS_CA."""
TYPO_SIMILARITY = 0.9

INT64_MAX = (1 << 63) - 1
"""IDs, revisions and versions are int64 in the wire format."""


class Format(StrEnum):
    TABLE = "table"
    JSON = "json"


class ValueChoice[Member: StrEnum](click.Choice[Member]):
    """Selects a member of an enumeration by its value, whereas `click.Choice` uses its name."""

    def normalize_choice(self, choice: object, ctx: click.Context | None) -> str:
        return super().normalize_choice(str(choice), ctx)


@dataclass(frozen=True, slots=True)
class Settings:
    """The values of the shared options. None means that an option was not given."""

    endpoints: str | None = None
    output: Format | None = None
    timeout: float | None = None
    ca: str | None = None
    cert: str | None = None
    key: str | None = None
    cluster: str | None = None
    fails_fast: bool | None = None
    """Whether to fail immediately if no node is listening."""
    token_file: str | None = None
    user: str | None = None
    password_file: str | None = None
    allow_cleartext: bool | None = None

    @property
    def as_json(self) -> bool:
        return self.output is Format.JSON

    @property
    def cluster_options(self) -> str:
        """The connection options for this cluster, to append to commands that messages suggest."""
        endpoints = self._endpoints()
        given = {
            "endpoints": None if endpoints == DEFAULT_ENDPOINTS else endpoints,
            "cluster": cluster_of(self.cluster),
            **self._tls_files(),
            "token-file": self.token_file,
            "user": self.user,
            "password-file": self.password_file,
        }
        words = [f" --{name} {shlex.quote(value)}" for name, value in given.items() if value]
        return "".join(words) + (" --allow-cleartext" if self.allow_cleartext else "")

    @property
    def variables(self) -> dict[str, str]:
        """The given options as environment variables, for a child process."""
        given = {ENDPOINTS_VARIABLE: self.endpoints, CLUSTER_VARIABLE: self.cluster}
        given |= {variable: getattr(self, name) for name, variable in TLS_VARIABLES.items()}
        given["KVRAFT_ALLOW_CLEARTEXT"] = "true" if self.allow_cleartext else None
        credential = credential_arguments(self.token_file, self.user, self.password_file)
        options = {name: value for name, value in given.items() if value is not None}
        return options | credential_variables(credential)

    def client(self, *, discover: bool = False) -> AbstractContextManager[Client]:
        """Create a client for a `with` block, or raise NoEndpointReachable."""
        self._require_listener()
        with importing():
            # Most of gRPC's asyncio API and protobuf's Python implementation stay unloaded.
            import_lazily("grpc", "google.protobuf.any_pb2")
            create = Client  # the first use of this name imports the client
        # A command writes only once, so opening and closing a session would waste two log entries.
        with for_command():
            client = create(self._endpoints(), sessions=False, discover=discover, **self._reached())
        return _closing(client)

    def async_client(self) -> AsyncClient:
        """Create a client for many concurrent calls. The caller must close it."""
        self._require_listener()
        with importing():
            create = AsyncClient
        with for_command():
            return create(self._endpoints(), **self._reached())

    def statuses(self, kv: Client) -> list[NodeStatus]:
        """Return each endpoint's status. Without --timeout, an endpoint gets one second."""
        return kv.status() if self.timeout is None else kv.status(timeout=self.timeout)

    def explain(self, error: BaseException) -> None:
        """If no node is listening, replace the error's message with advice.

        On a busy machine, a short timeout can expire before the first connection is refused.
        """
        may_be_down = isinstance(error, Unreachable | DeadlineExceeded)
        if may_be_down and (absence := absence_of(self._endpoints())):
            error.args = (absence,)

    @contextmanager
    def advising(self) -> Iterator[None]:
        """Attach `credential_advice` to an UNAUTHENTICATED error, for `exit_status` to print."""
        try:
            yield
        except Exception as error:
            if getattr(error, "reason", None) == "UNAUTHENTICATED":
                vars(error)["credential_advice"] = credential_advice(self.token_file, self.user)
            raise

    def check_scheme(self, endpoints: str) -> None:
        """Raise InvalidRequest if the scheme of `endpoints` contradicts the TLS options."""
        check_scheme(endpoints, has_tls=any(it is not None for it in self._tls_files().values()))

    def _require_listener(self) -> None:
        """Raise NoEndpointReachable if no node is listening, unless --timeout was given."""
        if self.timeout is None and self.fails_fast and (absence := absence_of(self._endpoints())):
            self.check_scheme(self._endpoints())  # starting the nodes would not cure this mistake
            raise NoEndpointReachable(absence)

    def _endpoints(self) -> str:
        return endpoints_of(self.endpoints)

    def _reached(self) -> dict[str, Any]:
        if os.environ.get(NODES_CA) and not any(self._tls_files().values()):
            note(
                f"TLS is not enabled, because only nodes read {NODES_CA}. To enable TLS for this "
                "command, set KVRAFT_TLS_CA"
            )
        timeout = DEFAULT_TIMEOUT_S if self.timeout is None else self.timeout
        return {"timeout": timeout, **self.access, **self.credential}

    @property
    def access(self) -> dict[str, str | None]:
        """The cluster name and TLS files, as keyword arguments for `Client`."""
        return {"cluster": cluster_of(self.cluster), **self._tls_files()}

    @property
    def credential(self) -> dict[str, Any]:
        """The credential, as keyword arguments for `Client`. This may prompt for a password."""
        given = credential_arguments(self.token_file, self.user, self.password_file)
        return {**given, "allow_cleartext": self.allow_cleartext}

    def _tls_files(self) -> dict[str, str | None]:
        return {
            name: os.environ.get(variable) if getattr(self, name) is None else getattr(self, name)
            for name, variable in TLS_VARIABLES.items()
        }


@contextmanager
def _closing(client: Client) -> Iterator[Client]:
    """Close the client after the block, ignoring Ctrl-C so that the result is still printed."""
    try:
        yield client
    except BaseException:
        client.close()
        raise
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        client.close()
    finally:
        signal.signal(signal.SIGINT, before)


def endpoints_of(given: str | None) -> str:
    """Return the endpoints from the option, else the environment, else the local default.

    An empty value or a misspelt variable name is rejected, because falling back to the default
    could reach the wrong cluster.
    """
    advice = "give HOST:PORT[,HOST:PORT...]"
    text = _option_or_variable(given, "--endpoints", ENDPOINTS_VARIABLE, advice)
    if text is not None and text.startswith("memory:"):
        raise click.BadParameter(
            f"{text} is an in-memory test store, which only the program that created it can use"
        )
    if text is not None:
        return text
    for name in os.environ:
        if get_close_matches(name.upper(), [ENDPOINTS_VARIABLE], cutoff=TYPO_SIMILARITY):
            raise click.BadParameter(f"unknown variable {name}: did you mean {ENDPOINTS_VARIABLE}?")
    return DEFAULT_ENDPOINTS


def cluster_of(given: str | None) -> str | None:
    """Return the cluster name from the option or the environment; None accepts any cluster."""
    advice = "give a cluster name, or omit the setting"
    return _option_or_variable(given, "--cluster", CLUSTER_VARIABLE, advice)


def _option_or_variable(given: str | None, option: str, variable: str, advice: str) -> str | None:
    """Return the option's value, else the variable's. Raise BadParameter if the value is empty."""
    for text, source in ((given, option), (os.environ.get(variable), f"${variable}")):
        if text is not None:
            plain = text.strip(AROUND)
            if not plain:
                raise click.BadParameter(f"{source} is empty: {advice}")
            return plain
    return None


def _output_options(cls: type[click.Option]) -> list[click.Option]:
    return [
        cls(
            ["--output", "-o"],
            type=ValueChoice(Format, case_sensitive=False),
            metavar="table|json",
            help="Output format: a table (the default) or JSON.",
        ),
        cls(["--json", "as_json"], is_flag=True, help="The same as -o json."),
    ]


SHARED_OPTIONS = (
    SharedOption(
        ["--endpoints"],
        metavar="HOST:PORT,...",
        help="The nodes' client addresses, which may start with http:// or https://. Default: "
        f"${ENDPOINTS_VARIABLE}, or {DEFAULT_ENDPOINTS}.",
    ),
    SharedOption(
        ["--cluster"],
        metavar="NAME",
        help=f"Refuse any cluster with another name. Default: ${CLUSTER_VARIABLE}.",
    ),
    *_output_options(SharedOption),
    SharedOption(
        ["--timeout"],
        type=period_s,
        metavar=TIME,
        help="Time limit of each call, including retries. Default: 5s.",
    ),
    SharedOption(
        ["--ca"],
        metavar="FILE",
        help="PEM file with the CA of the nodes' certificates; enables TLS. Default: "
        "$KVRAFT_TLS_CA.",
    ),
    SharedOption(
        ["--cert"],
        metavar="FILE",
        help="PEM file with this client's certificate. Default: $KVRAFT_TLS_CERT.",
    ),
    SharedOption(
        ["--key", "tls_key"],
        metavar="FILE",
        help="PEM file with this client's private key. Default: $KVRAFT_TLS_KEY.",
    ),
    SharedOption(
        ["--token-file"],
        metavar="FILE",
        help="File with a token. Default: $KVRAFT_TOKEN_FILE, or the token in $KVRAFT_TOKEN.",
    ),
    SharedOption(
        ["--user"],
        metavar="NAME",
        help="Log in as this user. The password comes from --password-file, $KVRAFT_PASSWORD or a "
        "prompt. Default: $KVRAFT_USER.",
    ),
    SharedOption(
        ["--password-file"],
        metavar="FILE",
        help="File with the user's password. Default: $KVRAFT_PASSWORD_FILE.",
    ),
    SharedOption(
        ["--allow-cleartext"],
        is_flag=True,
        help="Send the token or the password to other machines even without TLS. Default: "
        "$KVRAFT_ALLOW_CLEARTEXT.",
    ),
)
_ACCESS_OPTIONS = [
    each
    for each in SHARED_OPTIONS
    if each.name not in ("endpoints", "output", "as_json", "timeout")
]


def settings_of(
    before: Settings | None,
    *,
    as_json: bool = False,
    tls_key: str | None = None,
    allow_cleartext: bool = False,
    **given: Any,
) -> Settings:
    """Apply the values of shared options to the settings from before the command's name."""
    given |= {"key": tls_key, "allow_cleartext": allow_cleartext or None}
    if as_json:
        given["output"] = Format.JSON
    changes = {name: value for name, value in given.items() if value is not None}
    return replace(before or Settings(), **changes)


_Run = Callable[..., None]
_Decorator = Callable[[_Run], click.Command]


class Commands(Group):
    """A set of CLI commands. In a named set, they become subcommands, as in `kvraft lease list`."""

    def local_command(self, name: str, example: str, cls: type[Page] = Page) -> _Decorator:
        """Register a command that takes none of the shared options."""
        return self.command(name, cls=cls, epilog=f"Example: {example}")

    def client_command(
        self, name: str, example: str, *, cls: type[Page] = Page, asks_each: bool = False
    ) -> _Decorator:
        """Register a command that receives the shared options in its first parameter, `settings`.

        If the command defines an option with the name of a shared option, its own definition wins.
        Set `asks_each` if the command queries each endpoint itself, even when all nodes are down.
        """

        def register(run: _Run) -> click.Command:
            def call(settings: Settings, own: dict[str, Any]) -> None:
                with _explaining(settings), noting(), settings.advising():
                    run(replace(settings, fails_fast=not asks_each), **own)

            return _with_options(self.local_command(name, example, cls)(run), SHARED_OPTIONS, call)

        return register

    def reporting_command(
        self, name: str, example: str, *, cls: type[Page] = Page, may_reach: bool = False
    ) -> _Decorator:
        """Register a command that needs no cluster connection, but supports `-o json`.

        With `may_reach`, the command also receives the cluster name, the TLS options and the
        credential as `settings`.
        """
        options = [*(_ACCESS_OPTIONS if may_reach else ()), *_output_options(click.Option)]

        def register(run: _Run) -> click.Command:
            def call(settings: Settings, own: dict[str, Any]) -> None:
                reached = {"settings": settings} if may_reach else {}
                with settings.advising():
                    run(**own, **reached, as_json=settings.as_json)

            return _with_options(self.local_command(name, example, cls)(run), options, call)

        return register


def _with_options(
    command: click.Command,
    options: Iterable[click.Option],
    call: Callable[[Settings, dict[str, Any]], None],
) -> click.Command:
    """Add options to a command, and pass their values to `call` apart from the command's own."""
    own = {each.name for each in command.params}
    command.params += [each for each in options if each.name not in own]

    @click.pass_obj
    def callback(before: Settings | None, /, **given: Any) -> None:
        shared = {name: given.pop(name) for name in given.keys() - own}
        call(settings_of(before, **shared), given)

    command.callback = callback
    return command


@contextmanager
def _explaining(settings: Settings) -> Iterator[None]:
    """Add advice to an error, and the connection options for any command that it suggests."""
    try:
        yield
    except (Exception, KeyboardInterrupt) as error:
        settings.explain(error)
        vars(error).setdefault("cluster_options", settings.cluster_options)
        raise
