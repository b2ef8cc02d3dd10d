"""The rules that involve several settings."""

import re
from collections.abc import Mapping, Sequence
from itertools import combinations
from pathlib import Path

from kvraft.config.server import ServerConfig
from kvraft.config.table import PEER_PORT, SETTINGS, SINGLE_NAME, GrpcServerKind, Values, value_of
from kvraft.config.values import ConfigError
from kvraft.consensus.transport.hello import MAX_ADDRESS_BYTES, MAX_ENDPOINT_BYTES
from kvraft.formats.text_file import text_of
from kvraft.net.address import EVERY_ADDRESS, Address
from kvraft.net.tls_settings import ClientAuth, TlsFiles

MEMBER_COUNTS = (1, 3, 5, 7)
"""Allowed initial cluster sizes. Even sizes are excluded, because they add no fault tolerance."""
NAME_BYTES_OF_SEVEN = 32
"""Maximum node name length in a seven-member cluster, so that all names fit in one handshake."""

RECOVERY_TOKEN = re.compile("[!-~]{32,512}")


def _members(settings: Values) -> tuple[str, dict[str, Address]]:
    is_single = value_of(settings, "single")
    name = value_of({"name": SINGLE_NAME, **settings} if is_single else settings, "name")
    if is_single:
        _check_single(settings)
    if is_single or (settings.get("join") and not settings.get("peers")):
        return name, {}
    peers = value_of(settings, "peers")
    if name not in peers:
        raise ConfigError(f"--name: {name!r} is not among --peers ({', '.join(sorted(peers))})")
    if len(peers) not in MEMBER_COUNTS[1:] and not settings.get("join"):
        begun = "; keep the list of initial members even after changes with `kvraft member`"
        alone = "; for a single node, use --single instead" if len(peers) == 1 else begun
        raise ConfigError(f"--peers: expected 3, 5 or 7 members, got {len(peers)}{alone}")
    longest = max(peers, key=lambda each: len(each.encode()))
    if len(peers) == MEMBER_COUNTS[-1] and len(longest.encode()) > NAME_BYTES_OF_SEVEN:
        raise ConfigError(
            f"--peers: the name {longest!r} is too long: with 7 members, a name may have at most "
            f"{NAME_BYTES_OF_SEVEN} characters"
        )
    return name, peers


def _check_single(settings: Values) -> None:
    for option in sorted(option for option, value in settings.items() if value):
        flag = SETTINGS[option].flag
        if option in ("peers", "join"):
            raise ConfigError(f"--single and {flag} conflict: a single node starts without peers")
        if (option.startswith("peer") or option == "dial") and not settings.get("peer_listen"):
            raise ConfigError(f"--single with {flag} also requires --peer-listen")


def _for_peers(settings: Values, listed: Address | None) -> tuple[Address | None, Address | None]:
    """Return the address on which to listen for peers, and the address to advertise to them.

    `listed` is this node's address in `--peers`.
    """
    listen = value_of(settings, "peer_listen") or listed
    if listen is None and settings.get("join"):
        raise ConfigError("--peer-listen is missing: a joining node needs a peer address")
    given = value_of(settings, "peer_advertise")
    own = given or listed or listen
    if own is None or own.host not in EVERY_ADDRESS:
        if len(str(own).encode()) > MAX_ADDRESS_BYTES:
            raise ConfigError(f"--peer-advertise: {own} is longer than {MAX_ADDRESS_BYTES} bytes")
        return listen, own
    if given or not (listed or settings.get("join")):
        raise ConfigError(
            f"--peer-advertise: {own} is a wildcard address; give the address at which other nodes "
            "reach this node"
        )
    return listen, None


def _other_members(join: Sequence[Address], own: Address | None) -> tuple[Address, ...]:
    """Return the `--join` addresses without this node's own, so that nodes can share one list."""
    others = tuple(each for each in join if each != own)
    wrong = next((each for each in others if each.host in EVERY_ADDRESS), None if others else own)
    if wrong is not None:
        raise ConfigError(
            f"--join: {wrong} is this node; give the peer address of an existing member"
        )
    return others


def given_rejoin(settings: Values) -> bool | None:
    """Return `rejoin`, or None if it is unset. An empty variable must not allow a bootstrap."""
    return None if settings.get("rejoin") == "" else value_of(settings, "rejoin")


def _join_mode(settings: Values, own: Address | None) -> tuple[bool, tuple[Address, ...] | None]:
    rejoin = given_rejoin(settings)
    join, restore = value_of(settings, "join"), value_of(settings, "restore")
    if join is not None and (restore or rejoin is False):
        other = "--restore" if restore else "--rejoin false"
        hint = ". To override a `join` setting, pass --restore with --peers or --single as flags"
        raise ConfigError(
            f"--join and {other} conflict: a node either joins an existing cluster or bootstraps a "
            f"new one{hint if restore else ''}"
        )
    if join is not None:
        join = _other_members(join, own)
    if rejoin and restore:
        raise ConfigError(
            "--rejoin and --restore conflict: a node either rejoins a cluster or bootstraps a new "
            "one. If `rejoin` is set in the configuration, pass --restore as a flag (without "
            "--rejoin) to override it"
        )
    return not restore if rejoin is None else rejoin, join


def build_config(settings: Values) -> ServerConfig:
    name, peers = _members(settings)
    dial = value_of(settings, "dial") or {}
    for peer in dial:
        if (peers and peer not in peers) or peer == name:
            raise ConfigError(f"--dial: {peer!r} must be in --peers and must not be this node")
    peer_listen, own = _for_peers(settings, peers.get(name))
    host = own or peers.get(name) or peer_listen or Address("127.0.0.1", PEER_PORT)
    listen, advertise = _for_clients(settings, host.host)
    listeners = {"listen": listen, "peer_listen": peer_listen}
    listeners |= {each: value_of(settings, each) for each in ("http_listen", "metrics_listen")}
    _check_distinct_ports(listeners)
    rejoin, join = _join_mode(settings, own)
    disposable_data = value_of(settings, "disposable_data")
    tls_optional = bool(value_of(settings, "peer_tls_optional"))
    if tls_optional and not settings.get("peer_tls_ca"):
        raise ConfigError("--peer-tls-optional needs --peer-tls-ca and the other peer TLS files")
    if tls_optional and settings.get("peer_tls_crl"):
        raise ConfigError(
            "--peer-tls-crl and --peer-tls-optional conflict: a revoked peer could connect without "
            "TLS; set the list once all nodes require TLS"
        )
    return ServerConfig(
        name=name,
        data_dir=value_of(settings, "data_dir"),
        listen=listen,
        peer_listen=peer_listen,
        peers=peers,
        dial=dial,
        advertise=str(advertise),
        cluster=value_of(settings, "cluster") or "",
        rejoin=rejoin,
        disposable_data=disposable_data,
        allows_volatile_storage=disposable_data or given_rejoin(settings) is False,
        restore=value_of(settings, "restore"),
        restore_offset_s=value_of(settings, "restore_offset_s"),
        grpc_server=value_of(settings, "grpc_server"),
        client_tls=_client_tls(settings),
        client_tls_auth=value_of(settings, "client_tls_auth"),
        client_tls_close_expired=value_of(settings, "client_tls_close_expired"),
        peer_tls=_tls(settings, "peer"),
        peer_tls_optional=tls_optional,
        require_access_control=value_of(settings, "require_access_control"),
        insecure=value_of(settings, "insecure"),
        login_ttl_s=value_of(settings, "login_ttl_s"),
        recovery_token=_recovery_token(value_of(settings, "recovery_token_file")),
        audit_log=value_of(settings, "audit_log"),
        state_mib=value_of(settings, "state_mib"),
        etcd_progress_ms=value_of(settings, "etcd_progress_ms"),
        election_timeout_ms=value_of(settings, "election_timeout_ms"),
        http_listen=listeners["http_listen"],
        metrics_listen=listeners["metrics_listen"],
        http_hosts=frozenset(value_of(settings, "http_host") or ())
        | {each.host for each in (listen, advertise, host, *peers.values())},
        join=join,
        peer_advertise=own,
    )


def _recovery_token(path: Path | None) -> bytes | None:
    """Read the recovery token.

    Error messages omit the file's path, because a user may have given the token itself as the path.
    """
    if path is None:
        return None
    try:
        token = text_of(path).strip()
    except OSError as error:
        raise ConfigError(
            f"--recovery-token-file: cannot read the file: {error.strerror}"
        ) from None
    except UnicodeDecodeError:
        token = ""
    if not RECOVERY_TOKEN.fullmatch(token):
        raise ConfigError(
            "--recovery-token-file: the file must contain one token of 32 to 512 ASCII characters "
            "without spaces; create one with `openssl rand -hex 32`"
        )
    return token.encode()


def _for_clients(settings: Values, own_host: str) -> tuple[Address, Address]:
    """Return the client listener's address and the advertised client address.

    A node that listens on all interfaces advertises the host of its peer address, `own_host`.
    """
    listen = value_of(settings, "listen")
    usual = listen if listen.host not in EVERY_ADDRESS else Address(own_host, listen.port)
    advertise = value_of(settings, "advertise") or usual
    if advertise.host in EVERY_ADDRESS:
        raise ConfigError(
            f"--advertise: {advertise} is a wildcard address; give the address at which clients "
            "reach this node"
        )
    if len(str(advertise).encode()) > MAX_ENDPOINT_BYTES:
        raise ConfigError(f"--advertise: {advertise} is longer than {MAX_ENDPOINT_BYTES} bytes")
    return listen, advertise


def _check_distinct_ports(listeners: Mapping[str, Address | None]) -> None:
    """Reject two listeners on the same port. The bind error would wrongly blame another program."""
    given = [(SETTINGS[name].flag, at) for name, at in listeners.items() if at is not None]
    for (option, one), (other, two) in combinations(given, 2):
        if one.port == two.port and _overlap(one.host, two.host):
            raise ConfigError(
                f"{other}: {two} is already used by {option} ({one}); give another port"
            )


def _overlap(one: str, two: str) -> bool:
    """Return whether listeners on the two hosts would conflict if they used the same port."""
    every_4, every_6 = EVERY_ADDRESS
    pair = {one, two}
    return len(pair) == 1 or every_6 in pair or (every_4 in pair and ":" not in one + two)


def _client_tls(settings: Values) -> TlsFiles | None:
    """Return the TLS files for clients, and reject TLS settings that would have no effect."""
    auth, closes = (
        value_of(settings, "client_tls_auth"),
        value_of(settings, "client_tls_close_expired"),
    )
    if auth is ClientAuth.NONE and not settings.get("client_tls_ca"):
        files = _tls(settings, "client", ("cert", "key"))
    else:
        files = _tls(settings, "client")
    if files is None and (closes or "client_tls_auth" in settings):
        flag = "--client-tls-close-expired" if closes else "--client-tls-auth"
        raise ConfigError(
            f"{flag} has no effect, because this node serves clients without TLS: set "
            "--client-tls-ca, --client-tls-cert and --client-tls-key, or remove the setting"
        )
    if closes and auth is ClientAuth.NONE:
        raise ConfigError(
            "--client-tls-close-expired and --client-tls-auth none conflict: clients present no "
            "certificate that could expire; remove one of the settings"
        )
    has_crl = bool(files and files.crl)
    if has_crl and auth is ClientAuth.NONE:
        raise ConfigError(
            "--client-tls-crl and --client-tls-auth none conflict: clients present no certificate "
            "that could be revoked; remove one of the settings"
        )
    if value_of(settings, "grpc_server") is GrpcServerKind.GRPCIO:
        _check_grpcio(auth, closes=closes, has_crl=has_crl)
    return files


def _check_grpcio(auth: ClientAuth, *, closes: bool, has_crl: bool) -> None:
    if has_crl:
        raise ConfigError(
            "--grpc-server grpcio and --client-tls-crl conflict: grpcio would accept revoked "
            "certificates; use --grpc-server nghttp2"
        )
    if auth is ClientAuth.OPTIONAL:
        raise ConfigError(
            "--grpc-server grpcio and --client-tls-auth optional conflict: grpcio either requires "
            "a certificate or does not ask for one; use required or none, or --grpc-server nghttp2"
        )
    if closes:
        raise ConfigError(
            "--grpc-server grpcio and --client-tls-close-expired conflict: grpcio cannot close a "
            "single connection; remove the setting, or use --grpc-server nghttp2"
        )


def _tls(
    settings: Values, plane: str, parts: Sequence[str] = ("ca", "cert", "key")
) -> TlsFiles | None:
    """Return the TLS files that the `--{plane}-tls-*` settings name, or None if none is set.

    If `parts` does not include "ca", the node's own certificate also serves as the CA.
    """
    paths = {part: settings.get(f"{plane}_tls_{part}") for part in parts}
    if crl := settings.get(f"{plane}_tls_crl"):
        paths["crl"] = crl
    if not any(paths.values()):
        return None
    for part, path in paths.items():
        if not path:
            needed = "a CA, a cert and a key" if "ca" in parts else "a cert and a key"
            raise ConfigError(f"--{plane}-tls-{part} is missing: TLS needs {needed}")
        if not Path(str(path)).is_file():
            raise ConfigError(
                f"--{plane}-tls-{part}: there is no file {path} that this user can reach"
            )
    return TlsFiles(**{part: str(path) for part, path in {"ca": paths["cert"], **paths}.items()})
