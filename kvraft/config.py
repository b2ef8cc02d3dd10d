"""The settings of one server: flags over environment over a TOML file over defaults.

All are checked at once. Every error names the option, what is allowed, and what was given.
"""

import argparse
import difflib
import os
import re
import tomllib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations
from pathlib import Path
from typing import Any, NoReturn

from kvraft.consensus.membership.addresses import Addresses
from kvraft.consensus.membership.names import NODE_NAME_RULE, is_node_name
from kvraft.consensus.transport.framing import (
    EVERY_ADDRESS,
    MAX_ADDRESS_BYTES,
    MAX_ENDPOINT_BYTES,
    Address,
    read_address,
)
from kvraft.formats.cluster_name import RULE, is_name
from kvraft.formats.pem import without_keys
from kvraft.formats.printable import printable
from kvraft.formats.text_file import text_of
from kvraft.net.tls import TlsFiles

CLIENT_PORT = 4379
"""Client port of the first node on a machine; the next ones follow in steps of PORT_STEP."""
PEER_PORT = 4380
HTTP_PORT = 4381
PORT_STEP = 10
MEMBER_COUNTS = (1, 3, 5, 7)
"""Sizes that a cluster can begin with. An even size survives the loss of no more nodes than the
next smaller one."""
NAME_BYTES_OF_SEVEN = 32
"""Longest name in a cluster that begins with seven, as a HELLO names all members."""
SINGLE_NAME = "n1"
PREFIX = "KVRAFT_"
PATHS = ("data_dir", "restore", "config", *(
    f"{plane}_tls_{part}" for plane in ("client", "peer") for part in ("ca", "cert", "key")
))  # fmt: skip
"""Options whose value is a path."""
OTHER_VARIABLES = re.compile(
    # Variables of clients, of `kvraft lock`, of a node that restarts itself and of this project's
    # tests; then those that Kubernetes sets for a service named kvraft.
    r"KVRAFT_(ENDPOINTS|TLS_(CA|CERT|KEY)|LOCK|FENCE|GOES_ON|CHAOS_.*|OTHER_PYTHON|REGENERATE"
    r"|(.*_)?SERVICE_(HOST|PORT.*)|(.*_)?PORT(_[0-9]+_.*)?)"
)
"""Known variables that are no option of a node."""
CLIENTS_TLS = ("KVRAFT_TLS_CA", "KVRAFT_TLS_CERT", "KVRAFT_TLS_KEY")
"""Variables of clients, which people also give to a node."""
SURELY = 0.8
"""Similarity from which one name was surely meant to be the other."""
_UNSEEN = r"\x00-\x1f\x7f\u200b-\u200f\u2028\u2029\u2060\ufeff"
AROUND = re.compile(rf"^[\s{_UNSEEN}]+|[\s{_UNSEEN}]+$")
"""Blanks, line ends and byte-order marks, which files of variables leave around a value."""
QUOTED = re.compile(r"""(?:(["'])|[“„‘])(?P<text>.*)(?:\1|[“”’])""", re.DOTALL)  # noqa: RUF001
VARIABLE = re.compile(r"\$[A-Za-z_{(]|%\w+%|`.+`|\{\{")
"""Text that a shell or a template should have replaced."""
HOST_NAME = re.compile(r"[\w.-]+")
NO_PATH = re.compile(rf"^[=<\\]|^[A-Za-z]:\\|^\w+://|\s#|;$|[{_UNSEEN}]")
"""Text that is no path here, such as a comment, a URL or a Windows path: it would name a folder
somewhere else."""
CONTENT = re.compile("-----BEGIN |[^/]{256}")
"""The content of a file, given instead of its path."""


class ConfigError(ValueError):
    """An invalid setting; the text is one line that names it, and repeats no private key."""

    def __init__(self, text: str) -> None:
        super().__init__(printable(without_keys(text)))


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        """End the process, without repeating a private key."""
        super().error(without_keys(message))


@dataclass(frozen=True, slots=True)
class ServerConfig:
    """One node's settings."""

    name: str
    data_dir: Path
    listen: Address
    peer_listen: Address | None
    """None: a store of one node that opens no port for peers."""
    peers: Mapping[str, Address]
    """The members to start from, this one included; empty with `--single`, or `--join` alone."""
    dial: Mapping[str, Address]
    """Address to dial for a peer instead of its own, such as a proxy's."""
    advertise: str
    """This node's address for clients."""
    cluster: str = ""
    """The cluster's name; empty: none is set here."""
    rejoin: bool | None = None
    """None: the settings do not say it, as those of older versions."""
    restore: Path | None = None
    client_tls: TlsFiles | None = None
    peer_tls: TlsFiles | None = None
    peer_tls_optional: bool = False
    state_mib: int | None = None
    """Soft limit on the size of keys and values; None: the default of core.limits."""
    http_listen: Address | None = None
    metrics_listen: Address | None = None
    """For monitoring and probes only, which need no certificate there."""
    http_hosts: frozenset[str] = frozenset()
    """Host names under which HTTP clients may reach this node."""
    join: Address | None = None
    """The peer port of a member of the cluster that this node joins."""
    peer_advertise: Address | None = None
    """Where other nodes reach this one; None: unknown."""

    @property
    def is_single(self) -> bool:
        """Whether this node begins as the whole cluster."""
        return not self.peers and self.join is None

    @property
    def addresses(self) -> Addresses:
        """The addresses of the peer plane."""
        return Addresses(
            own=str(self.peer_advertise or ""),
            peers={name: str(at) for name, at in self.peers.items() if name != self.name},
            dial={name: str(at) for name, at in self.dial.items()},
            join=str(self.join or ""),
        )


def parser() -> argparse.ArgumentParser:
    """Return the parser of `kvraft serve`."""
    result = _Parser(
        prog="kvraft serve",
        description="Run one node. Every option can also be set as KVRAFT_OPTION_NAME in the "
        "environment, or as option_name in the TOML file given by --config.",
        epilog="example: kvraft serve --name n1 --data-dir /var/lib/kvraft "
        "--listen 127.0.0.1:4379 --peer-listen 127.0.0.1:4380 "
        "--peers n1=127.0.0.1:4380,n2=127.0.0.1:4390,n3=127.0.0.1:4400",
    )
    _add_addresses(result)
    _add_members(result)
    add = result.add_argument
    add("--config", metavar="FILE.toml", help="settings; flags and environment override them")
    add(
        "--rejoin",
        nargs="?",
        const="true",
        metavar="true|false",
        help="if the data directory is empty, return to the cluster that exists, or wait for "
        "`kvraft begin`; with false, nodes with empty directories begin a store by themselves",
    )
    add(
        "--restore",
        metavar="FILE",
        help="start a new cluster from a backup (same file on all nodes, empty data directories)",
    )
    for plane in ("client", "peer"):
        add(f"--{plane}-tls-ca", metavar="FILE", help=f"CA that {plane}s must be signed by")
        add(f"--{plane}-tls-cert", metavar="FILE", help=f"certificate shown to {plane}s")
        add(f"--{plane}-tls-key", metavar="FILE", help="its key")
    optional = "talk to peers without TLS too, while it is being switched on or off"
    add("--peer-tls-optional", action="store_const", const="true", help=optional)
    add("--state-mib", metavar="N", help="soft limit on keys and values, in MiB (default 512)")
    return result


def _add_addresses(result: argparse.ArgumentParser) -> None:
    """Add the options that say who and where this node is."""
    add = result.add_argument
    add("--name", help="this node's name in the cluster")
    add("--cluster", metavar="NAME", help="the cluster's name; nodes of another one are refused")
    add("--data-dir", metavar="DIR", help="directory for the log and the snapshots")
    add("--listen", metavar="HOST:PORT", help="for clients (default 127.0.0.1:4379)")
    add(
        "--http-listen",
        metavar="HOST:PORT",
        help="for curl, browsers and Prometheus (default: off)",
    )
    add(
        "--metrics-listen",
        metavar="HOST:PORT",
        help="for Prometheus and probes only, without TLS (default: off)",
    )
    add(
        "--http-host",
        metavar="NAME,...",
        help="further host names by which HTTP clients reach this node, such as a proxy's",
    )
    add(
        "--advertise",
        metavar="HOST:PORT",
        help="address at which clients reach this node (default: --listen; for 0.0.0.0 the host in "
        "--peers)",
    )


def _add_members(result: argparse.ArgumentParser) -> None:
    """Add the options that say who and where the other nodes are."""
    add = result.add_argument
    first = "the members that the cluster begins with, including this one: 3, 5 or 7"
    add("--peers", metavar="NAME=H:P,...", help=first)
    alone = "a store of this node alone, in place of --peers: it is down or lost when the node is"
    add("--single", nargs="?", const="true", metavar="true|false", help=alone)
    joins = "the peer port of any member, in place of --peers; then run `kvraft member add`"
    add("--join", metavar="HOST:PORT", help=joins)
    add("--peer-listen", metavar="HOST:PORT", help="for peers (default: the address in --peers)")
    add(
        "--peer-advertise",
        metavar="HOST:PORT",
        help="address at which peers reach this node (default: that in --peers, or --peer-listen)",
    )
    add(
        "--dial",
        metavar="NAME=H:P",
        action="append",
        help="connect to this peer at another address (a proxy), and at no other",
    )


def load(arguments: Sequence[str], environment: Mapping[str, str] | None = None) -> ServerConfig:
    """Return the settings of one server; `ConfigError` names what is wrong."""
    environment = os.environ if environment is None else environment
    flags = _flags(arguments)
    known = set(flags)
    _refuse_misspelt(environment, flags)
    settings: dict[str, Any] = {}
    path = flags.pop("config") or environment.get(f"{PREFIX}CONFIG")
    if path:
        settings.update(_read_toml(Path(_plain("config", path)), known))
    for option in known - {"config"}:
        value = environment.get(PREFIX + option.upper())
        if value is not None:
            settings[option] = value
    if flags["restore"]:
        settings.pop("rejoin", None)  # a restore overrides it, as --rejoin may be set permanently
    settings.update({option: value for option, value in flags.items() if value is not None})
    return _build({option: _plain(option, value) for option, value in settings.items()})


def are_piped(arguments: Sequence[str], environment: Mapping[str, str] | None = None) -> bool:
    """Return whether the settings come through a pipe, which can be read only once."""
    environment = os.environ if environment is None else environment
    path = _flags(arguments)["config"] or environment.get(f"{PREFIX}CONFIG")
    return bool(path) and Path(_plain("config", path)).is_fifo()


def misspelt(environment: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning about each variable that looks like an option but is none."""
    for name, meant in _strange_variables(environment):
        yield f"{name} is no setting, and is ignored{_did_you_mean(meant, PREFIX)}"


def unused_tls(environment: Mapping[str, str], config: ServerConfig) -> Iterator[str]:
    """Yield a warning if clients' TLS variables are set for a node that serves without TLS."""
    given = [name for name in CLIENTS_TLS if environment.get(name)]
    if given and config.client_tls is None:
        own = ", ".join(name.replace("_TLS_", "_CLIENT_TLS_") for name in CLIENTS_TLS)
        yield (
            f"this node serves its clients without TLS: {', '.join(given)} is for clients, and a "
            f"node's own files are {own}"
        )


def _strange_variables(environment: Mapping[str, str]) -> Iterator[tuple[str, str | None]]:
    """Yield each such variable, and the option that was probably meant, in capitals."""
    options = [option.upper() for option in vars(parser().parse_args([]))]
    for name in sorted(environment):
        start, option = name[: len(PREFIX)], name[len(PREFIX) :]
        is_option = start == PREFIX and option in options
        if start.upper() == PREFIX and not is_option and not OTHER_VARIABLES.fullmatch(name):
            yield name, _closest(option.upper(), options)


def _refuse_misspelt(environment: Mapping[str, str], flags: Mapping[str, Any]) -> None:
    """Refuse a misspelt variable if its option is not set otherwise."""
    for name, meant in _strange_variables(environment):
        if (
            meant is not None
            and _closest(name[len(PREFIX) :].upper(), [meant], SURELY)
            and flags[meant.lower()] is None
            and PREFIX + meant not in environment
        ):
            raise ConfigError(f"{name} is no setting{_did_you_mean(meant, PREFIX)}")


def _flags(arguments: Sequence[str]) -> dict[str, Any]:
    """Read the command line; an unknown option ends the process."""
    reader = parser()
    found, strange = reader.parse_known_args(arguments)
    if strange:
        options = [f"--{option.replace('_', '-')}" for option in vars(found)]
        hint = _did_you_mean(_closest(strange[0].partition("=")[0], options))
        reader.error(f"unrecognized arguments: {' '.join(strange)}{hint}")
    for option, value in vars(found).items():
        # For these, an empty value has an error of its own.
        if value == "" and option not in ("name", "data_dir", "peers"):
            raise ConfigError(f"--{option.replace('_', '-')}: a value is expected, got none")
    return vars(found)


def _closest(name: str, known: Iterable[str], likeness: float = 0.6) -> str | None:
    return next(iter(difflib.get_close_matches(name, list(known), n=1, cutoff=likeness)), None)


def _did_you_mean(meant: str | None, prefix: str = "") -> str:
    return f" (did you mean {prefix}{meant}?)" if meant else ""


def _plain(option: str, value: Any) -> Any:
    """Return a value without surrounding blanks or quotes; ConfigError if a quote is not closed."""
    if not isinstance(value, str):
        return value
    text, flag = AROUND.sub("", value), f"--{option.replace('_', '-')}"
    while quoted := QUOTED.fullmatch(text):
        text = AROUND.sub("", quoted["text"])
    if any(text.count(mark) == 1 for mark in {text[:1], text[-1:]} & {"'", '"'}):
        raise ConfigError(f"{flag}: a quote is not closed in {value!r}")
    if option not in PATHS or not text:
        return text
    path = _path(text, flag)
    old = Path(value, "identity")  # where versions that kept quotes and `~` had their data
    if option == "data_dir" and path != str(Path(value)) and os.path.exists(old):  # noqa: PTH110
        raise ConfigError(
            f"--data-dir: {value} means {path} now; until now this node had its data in "
            f"{Path(value).absolute()}: move it there first"
        )
    return path


def _path(text: str, flag: str) -> str:
    """Return a path without `~`; ConfigError if it would name another folder than was meant."""
    if CONTENT.search(text):
        raise ConfigError(f"{flag}: the path of a file is expected, not what is in it")
    try:
        path = Path(text).expanduser()
    except RuntimeError as error:
        raise ConfigError(f"{flag}: {text}: {error}") from error
    try:
        path.absolute()
    except FileNotFoundError as error:
        gone = "the folder in which this node was started is gone"
        raise ConfigError(f"{flag}: {text}: {gone}: give a path that begins with /") from error
    if not _is_there(path, flag):
        if VARIABLE.search(text):
            raise ConfigError(
                f"{flag}: variables are not replaced here; write the path, got {text}"
            )
        if NO_PATH.search(text) or (not path.is_absolute() and without_keys(text) != text):
            raise ConfigError(f"{flag}: a path is expected, and nothing else, got {text!r}")
    return str(path)


def _is_there(path: Path, flag: str) -> bool:
    """Return whether a path exists; ConfigError if this user cannot know that."""
    try:
        path.stat()
    except (FileNotFoundError, NotADirectoryError, ValueError):
        return False
    except PermissionError as error:
        above = (
            each
            for each in reversed(path.absolute().parents)
            if not os.access(each, os.X_OK, effective_ids=True)
        )
        closed = next(above, path.parent)
        raise ConfigError(
            f"{flag}: {path}: this node runs as user {os.geteuid()}, who may not enter {closed}: "
            "put the file where that user can read it"
        ) from error
    except OSError as error:
        raise ConfigError(f"{flag}: {path}: {error.strerror}") from error
    return True


def _read_toml(path: Path, known: set[str]) -> dict[str, Any]:
    try:
        settings = tomllib.loads(text_of(path))
    except OSError as error:
        raise ConfigError(f"--config: cannot read {path}: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise ConfigError(f"--config: {path} is not UTF-8: save it as such") from error
    except tomllib.TOMLDecodeError as error:
        hint = '; a text needs straight quotes: "n1"' if "Invalid value" in str(error) else ""
        raise ConfigError(f"--config: {path} is not valid TOML: {error}{hint}") from error
    for option, value in settings.items():
        if option not in known:
            hint = _did_you_mean(_closest(option.lower().removeprefix(PREFIX.lower()), known))
            if isinstance(value, dict) and known & set(value):
                hint = f": leave out the line [{option}], and write its options above all tables"
            raise ConfigError(f"--config: {path} has an unknown option {option!r}{hint}")
        if option not in ("peers", "dial"):
            if isinstance(value, dict | list):
                raise ConfigError(f"--config: {path}: {option} is one value, got {value!r}")
        elif isinstance(value, dict) and (strayed := known & set(value)):
            # Two additional addresses would make a cluster of five from three members.
            names = ", ".join(sorted(strayed))
            raise ConfigError(f"--config: {path}: {names} must stand above [{option}], not below")
    return settings


def _members(settings: Mapping[str, Any]) -> tuple[str, dict[str, Address]]:
    """Return the name of this node, and the members in `--peers`."""
    is_single = _boolean(settings.get("single"), option="--single")
    name = _required({"name": SINGLE_NAME, **settings} if is_single else settings, "name")
    if not is_node_name(name):
        raise ConfigError(f"--name: {NODE_NAME_RULE}, got {name!r}")
    if is_single:
        _check_single(settings)
    if is_single or (settings.get("join") and not settings.get("peers")):
        return name, {}
    peers = parse_peers(_required(settings, "peers"), option="--peers")
    if name not in peers:
        raise ConfigError(f"--name: {name!r} is not among --peers ({', '.join(sorted(peers))})")
    if len(peers) not in MEMBER_COUNTS[1:] and not settings.get("join"):
        begun = "; it is the list to begin with, and need not follow `kvraft member`"
        alone = "; a store of one node needs --single instead" if len(peers) == 1 else begun
        raise ConfigError(f"--peers: 3, 5 or 7 members, got {len(peers)}{alone}")
    longest = max(peers, key=lambda each: len(each.encode()))
    if len(peers) == MEMBER_COUNTS[-1] and len(longest.encode()) > NAME_BYTES_OF_SEVEN:
        most = f"at most {NAME_BYTES_OF_SEVEN} characters"
        raise ConfigError(f"--peers: with 7 members a name has {most}, got {longest!r}")
    return name, peers


def _check_single(settings: Mapping[str, Any]) -> None:
    for option in sorted(option for option, value in settings.items() if value):
        flag = f"--{option.replace('_', '-')}"
        if option in ("peers", "join"):
            raise ConfigError(f"--single and {flag}: a store of one node begins without peers")
        if (option.startswith("peer") or option == "dial") and not settings.get("peer_listen"):
            raise ConfigError(f"--single and {flag}: without --peer-listen, it has no peers")


def _for_peers(
    settings: Mapping[str, Any], listed: Address | None
) -> tuple[Address | None, Address | None]:
    """Return where this node listens for peers, and where they reach it.

    `listed`: its address in `--peers`.
    """
    listen = _optional_address(settings, "peer_listen") or listed
    if listen is None and settings.get("join"):
        raise ConfigError("--peer-listen is missing: where do the members reach this node?")
    given = _optional_address(settings, "peer_advertise")
    own = given or listed or listen
    if own is None or own.host not in EVERY_ADDRESS:
        if len(str(own).encode()) > MAX_ADDRESS_BYTES:
            raise ConfigError(f"--peer-advertise: at most {MAX_ADDRESS_BYTES} bytes, got {own}")
        return listen, own
    if given or not (listed or settings.get("join")):
        raise ConfigError(
            f"--peer-advertise: {own} leads a node to its own machine; give the address at which "
            "other nodes reach this one"
        )
    return listen, None


def _beginning(
    settings: Mapping[str, Any], own: Address | None
) -> tuple[bool | None, Address | None]:
    """Return `--rejoin`, which `--join` implies, and `--join`."""
    rejoin = _boolean(settings["rejoin"], option="--rejoin") if "rejoin" in settings else None
    join, restore = _optional_address(settings, "join"), settings.get("restore")
    if join is not None and (restore or rejoin is False):
        other = "--restore" if restore else "--rejoin false"
        raise ConfigError(f"--join and {other}: a node joins a cluster or begins one")
    if join is not None and (join == own or join.host in EVERY_ADDRESS):
        raise ConfigError(f"--join: {join} is this node; give the peer port of a member")
    if rejoin and restore:
        raise ConfigError(
            "--rejoin and --restore: a node comes back to a cluster or begins one; only the flag "
            "--restore overrides `rejoin` in the settings"
        )
    return join is not None or rejoin, join


def _dial(settings: Mapping[str, Any], name: str, peers: Collection[str]) -> dict[str, Address]:
    dial = parse_peers(settings.get("dial") or {}, option="--dial")
    for peer in dial:
        if (peers and peer not in peers) or peer == name:
            raise ConfigError(f"--dial: {peer!r} is not another member of --peers")
    return dial


def _build(settings: Mapping[str, Any]) -> ServerConfig:
    name, peers = _members(settings)
    dial = _dial(settings, name, peers)
    peer_listen, own = _for_peers(settings, peers.get(name))
    host = own or peers.get(name) or peer_listen or Address("127.0.0.1", PEER_PORT)
    listen, advertise = _for_clients(settings, host.host)
    http_listen = _optional_listen(settings, "http_listen")
    metrics_listen = _optional_listen(settings, "metrics_listen")
    _check_apart(
        {
            "--listen": listen,
            "--peer-listen": peer_listen,
            "--http-listen": http_listen,
            "--metrics-listen": metrics_listen,
        }
    )
    restore = settings.get("restore")
    rejoin, join = _beginning(settings, own)
    tls_optional = _boolean(settings.get("peer_tls_optional"), option="--peer-tls-optional")
    if tls_optional and not settings.get("peer_tls_ca"):
        raise ConfigError("--peer-tls-optional: there is no TLS without --peer-tls-ca, -cert, -key")
    return ServerConfig(
        name=name,
        data_dir=Path(_required(settings, "data_dir")),
        listen=listen,
        peer_listen=peer_listen,
        peers=peers,
        dial=dial,
        advertise=str(advertise),
        cluster=_cluster(settings.get("cluster")),
        rejoin=rejoin,
        restore=Path(str(restore)) if restore else None,
        client_tls=_tls(settings, "client"),
        peer_tls=_tls(settings, "peer"),
        peer_tls_optional=tls_optional,
        state_mib=_state_mib(settings.get("state_mib")),
        http_listen=http_listen,
        metrics_listen=metrics_listen,
        http_hosts=_host_names(settings)
        | {each.host for each in (listen, advertise, host, *peers.values())},
        join=join,
        peer_advertise=own,
    )


def _cluster(given: object) -> str:
    """Return the cluster's name. An empty one is refused: its variable was meant to hold one."""
    if given is None:
        return ""
    name = str(given)
    if not name:
        raise ConfigError("--cluster: it is empty; name the cluster, or leave the setting out")
    if not is_name(name):
        raise ConfigError(f"--cluster: {RULE}; got {name!r}")
    return name


def _for_clients(settings: Mapping[str, Any], own_host: str) -> tuple[Address, Address]:
    """Return where this node listens for clients, and where they reach it.

    `own_host` is where peers reach it, which holds for clients too if it listens on all addresses.
    """
    listen = _listen(str(settings.get("listen") or f"127.0.0.1:{CLIENT_PORT}"), option="--listen")
    given = settings.get("advertise")
    if given:
        advertise = parse_address(str(given), option="--advertise")
    else:
        advertise = listen if listen.host not in EVERY_ADDRESS else Address(own_host, listen.port)
    if advertise.host in EVERY_ADDRESS:
        raise ConfigError(
            f"--advertise: {advertise} leads a client to its own machine; "
            "give the address at which clients reach this node"
        )
    if len(str(advertise).encode()) > MAX_ENDPOINT_BYTES:
        raise ConfigError(f"--advertise: at most {MAX_ENDPOINT_BYTES} bytes, got {advertise}")
    return listen, advertise


def _optional_address(settings: Mapping[str, Any], name: str) -> Address | None:
    given = settings.get(name)
    return parse_address(str(given), option=f"--{name.replace('_', '-')}") if given else None


def _optional_listen(settings: Mapping[str, Any], name: str) -> Address | None:
    given = settings.get(name)
    return _listen(str(given), option=f"--{name.replace('_', '-')}") if given else None


def _check_apart(listeners: Mapping[str, Address | None]) -> None:
    """Refuse one port for two purposes; otherwise it would seem that another program has it."""
    given = [(option, address) for option, address in listeners.items() if address is not None]
    for (option, one), (other, two) in combinations(given, 2):
        if one.port == two.port and _overlap(one.host, two.host):
            raise ConfigError(f"{other}: {two} is taken by {option}, {one}; give another port")


def _overlap(one: str, two: str) -> bool:
    """Whether two hosts stand for one address; `0.0.0.0` does for none of IPv6."""
    every_4, every_6 = EVERY_ADDRESS
    pair = {one, two}
    return len(pair) == 1 or every_6 in pair or (every_4 in pair and ":" not in one + two)


def _listen(text: str, *, option: str) -> Address:
    """Read the address of a listener, whose host may be `*`."""
    return parse_address(re.sub(r"^\*:", f"{EVERY_ADDRESS[0]}:", text), option=option)


def _host_names(settings: Mapping[str, Any]) -> frozenset[str]:
    """Return the further host names of this node."""
    names = [name.strip() for name in str(settings.get("http_host") or "").split(",")]
    for name in filter(None, names):
        if not HOST_NAME.fullmatch(name):
            raise ConfigError(
                f"--http-host: names without port or scheme are expected, got {name!r}"
            )
    return frozenset(filter(None, names))


def parse_address(text: str, *, option: str) -> Address:
    """Read HOST:PORT (an IPv6 host in brackets); the error names `option`."""
    try:
        return read_address(text)
    except ValueError as error:
        raise ConfigError(f"{option}: {error}") from None


def parse_peers(given: object, *, option: str) -> dict[str, Address]:
    """Read NAME=HOST:PORT items: a comma-separated text, a list of such, or a TOML table."""
    if isinstance(given, Mapping):
        pairs = [(str(key).strip(), str(value)) for key, value in given.items()]
    else:
        texts = given if isinstance(given, list) else [str(given)]
        items = [item.strip() for text in texts for item in str(text).split(",")]
        pairs = []
        for item in items:
            name, equals, address = (part.strip() for part in item.partition("="))
            if not equals or not name:
                raise ConfigError(f"{option}: expected NAME=HOST:PORT, got {item!r}")
            pairs.append((name, address))
    result: dict[str, Address] = {}
    for name, address in pairs:
        parsed = parse_address(address, option=f"{option} {name}")
        if name in result:
            raise ConfigError(f"{option}: {name!r} is given twice")
        if parsed in result.values():
            raise ConfigError(f"{option}: {address} is given twice")
        result[name] = parsed
    return result


def _required(settings: Mapping[str, Any], option: str) -> str:
    value = settings.get(option)
    if not value:
        is_alone = option in ("name", "peers") and not {"peers", "single", "join"} & settings.keys()
        hint = " (a new member needs --join, a store of one node only --single)" if is_alone else ""
        raise ConfigError(f"--{option.replace('_', '-')} is missing{hint}")
    return value if option == "peers" else str(value)


def _boolean(value: object, *, option: str) -> bool:
    word = value.lower() if isinstance(value, str) else value
    if word in (None, False, "false", "0", "no", "off", ""):
        return False
    if word in (True, "true", "1", "yes", "on"):
        return True
    raise ConfigError(f"{option}: expected true or false, got {value!r}")


def _tls(settings: Mapping[str, Any], plane: str) -> TlsFiles | None:
    paths = {part: settings.get(f"{plane}_tls_{part}") for part in ("ca", "cert", "key")}
    if not any(paths.values()):
        return None
    for part, path in paths.items():
        if not path:
            raise ConfigError(f"--{plane}-tls-{part} is missing: TLS needs ca, cert and key")
        if not Path(str(path)).is_file():
            raise ConfigError(f"--{plane}-tls-{part}: there is no file {path}")
    return TlsFiles(ca=str(paths["ca"]), cert=str(paths["cert"]), key=str(paths["key"]))


def _state_mib(value: object) -> int | None:
    if value is None:
        return None
    text = str(value)
    if not (text.isascii() and text.isdigit()) or not 1 <= int(text) <= 1 << 20:
        raise ConfigError(f"--state-mib: 1 to {1 << 20} MiB, got {text!r}")
    return int(text)
