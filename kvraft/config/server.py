"""The result of reading a node's settings."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from kvraft.config.table import GrpcServerKind
from kvraft.config.values import parse_address
from kvraft.consensus.interface import Frontends
from kvraft.consensus.membership.addresses import Addresses
from kvraft.net.address import EVERY_ADDRESS, Address
from kvraft.net.tls_settings import ClientAuth, TlsFiles


@dataclass(frozen=True, slots=True)
class ServerConfig:
    """One node's validated settings."""

    name: str
    data_dir: Path
    listen: Address
    peer_listen: Address | None
    """The address to listen on for peers, or None for a single node that accepts no peers."""
    peers: Mapping[str, Address]
    """The initial members, including this node. Empty with `--single`, or with only `--join`."""
    dial: Mapping[str, Address]
    """Overrides the address used to connect to a peer, by peer name, for example to use a proxy."""
    advertise: str
    """This node's address for clients."""
    cluster: str
    """The cluster name, or an empty string if unset."""
    rejoin: bool
    """Whether an empty node waits to copy its peers' data, instead of starting a new cluster."""
    disposable_data: bool
    allows_volatile_storage: bool
    """Whether the operator has set `disposable_data = true` or `rejoin = false`."""
    restore: Path | None
    restore_offset_s: int
    grpc_server: GrpcServerKind
    client_tls: TlsFiles | None
    client_tls_auth: ClientAuth
    client_tls_close_expired: bool
    peer_tls: TlsFiles | None
    peer_tls_optional: bool
    require_access_control: bool
    insecure: bool
    login_ttl_s: int | None
    """The lifetime of logins, or None for unlimited."""
    recovery_token: bytes | None = field(repr=False)
    audit_log: Path | None
    state_mib: int
    etcd_progress_ms: int
    election_timeout_ms: int
    http_listen: Address | None
    metrics_listen: Address | None
    """The listener for metrics and health probes, which requires no client certificate."""
    http_hosts: frozenset[str]
    """Host names that HTTP clients may use for this node."""
    join: tuple[Address, ...] | None
    """Peer addresses of members of the cluster that this node joins, or None without `--join`."""
    peer_advertise: Address | None
    """The address at which peers reach this node, or None if unknown."""

    @property
    def is_single(self) -> bool:
        """Whether this node starts as a single-node cluster."""
        return not self.peers and self.join is None

    @property
    def frontends(self) -> Frontends:
        """How clients connect to this node. grpcio's server cannot share its port with HTTP."""
        port, http = 0, self.http_listen
        if http is not None and self.grpc_server is GrpcServerKind.NGHTTP2:
            port = parse_address(self.advertise, option="--advertise").port
        elif http is not None and http.host in (*EVERY_ADDRESS, self.listen.host):
            port = http.port
        return Frontends(self.client_tls is not None, port)

    @property
    def addresses(self) -> Addresses:
        return Addresses(
            own=str(self.peer_advertise or ""),
            peers={name: str(at) for name, at in self.peers.items() if name != self.name},
            dial={name: str(at) for name, at in self.dial.items()},
            join=",".join(map(str, self.join or ())),
        )
