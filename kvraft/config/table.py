"""The table of settings, with their types, defaults and help texts."""

from collections.abc import Mapping
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple

from kvraft.config.values import (
    ADDRESS,
    ADDRESSES,
    BOOLEAN,
    CLOCK_OFFSET,
    CLUSTER_NAME,
    DIRECTORY,
    ELECTION_TIMEOUT,
    FILE,
    HOST_NAMES,
    LISTENER,
    MEBIBYTES,
    MEMBERS,
    MILLISECONDS,
    NODE_NAME,
    ROUTES,
    SECONDS,
    SWITCH,
    TOML_FILE,
    ConfigError,
    ValueType,
    one_of,
)
from kvraft.consensus.settings import ELECTION_TIMEOUTS_MS
from kvraft.net.tls_settings import ClientAuth

CLIENT_PORT = 4379
"""Default client port. In a local cluster, each further node's port is higher by PORT_STEP."""
PEER_PORT = 4380
HTTP_PORT = 4381
PORT_STEP = 10

SINGLE_NAME = "n1"
PREFIX = "KVRAFT_"

Values = Mapping[str, Any]
"""Unvalidated values by setting name."""


class GrpcServerKind(StrEnum):
    """The implementations of the gRPC server."""

    NGHTTP2 = "nghttp2"
    GRPCIO = "grpcio"


class Setting(NamedTuple):
    """One setting; `name` is its key in the TOML file."""

    name: str
    type: ValueType
    description: str
    default: str | None = None
    fallback: str = ""
    """Help text that describes the default behaviour of a setting without a fixed default value."""
    required: bool = False
    """Whether reading the setting while it is unset raises ConfigError."""

    @property
    def flag(self) -> str:
        return f"--{self.name.replace('_', '-')}"

    @property
    def variable(self) -> str:
        return PREFIX + self.name.upper()


SETTINGS = {each.name: each for each in (
    Setting("name", NODE_NAME, "This node's unique member name. With --single, it defaults to n1.",
            required=True),
    Setting("cluster", CLUSTER_NAME,
            "Cluster name. The node rejects peers that belong to a cluster with another name. A "
            "name of more than 63 characters is abbreviated with a hash."),
    Setting("data_dir", DIRECTORY,
            "Directory for the Raft log, the snapshots and the node metadata.", required=True),
    Setting("listen", LISTENER,
            "Address of the gRPC listener for clients. With --http-listen, it also serves HTTP.",
            default=f"127.0.0.1:{CLIENT_PORT}"),
    Setting("grpc_server", one_of(GrpcServerKind),
            "Implementation of the gRPC server. grpcio is slower, and serves no HTTP on --listen.",
            default=GrpcServerKind.NGHTTP2.value),
    Setting("http_listen", LISTENER,
            "Address of the HTTP listener for the API, etcd's JSON gateway, the web console, "
            "metrics and health probes.", fallback="off"),
    Setting("metrics_listen", LISTENER,
            "Address of a listener that serves only metrics and health probes, without TLS.",
            fallback="off"),
    Setting("http_host", HOST_NAMES,
            "Additional host names that HTTP clients may use for this node, such as a proxy's "
            "name."),
    Setting("advertise", ADDRESS, "Address at which clients reach this node.",
            fallback="--listen, with the peer host in place of 0.0.0.0"),
    Setting("peers", MEMBERS,
            "Names and peer addresses of the 3, 5 or 7 initial members, including this node. Not "
            "needed with --single or --join.", required=True),
    Setting("single", BOOLEAN, "Run a single-node cluster, without redundancy. Replaces --peers."),
    Setting("join", ADDRESSES,
            "Peer addresses of one or more members of an existing cluster to join. May be "
            "repeated. Replaces --peers; also run `kvraft member add`. If no member answers there, "
            "the node tries --peers, the addresses in its log, and members that dial it."),
    Setting("peer_listen", ADDRESS, "Address of the listener for Raft traffic from peers.",
            fallback="this node's address in --peers"),
    Setting("peer_advertise", ADDRESS, "Address at which peers reach this node.",
            fallback="this node's address in --peers, or --peer-listen"),
    Setting("dial", ROUTES,
            "Connect to the named peer only at this address, such as a proxy's. May be repeated."),
    Setting("config", TOML_FILE,
            "TOML file with settings. Flags and environment variables override the file."),
    Setting("rejoin", BOOLEAN,
            "If true, a node with an empty data directory waits for the other members' data, or "
            "for `kvraft bootstrap`; a node also replaces damaged data when that is safe. If "
            "false, empty nodes bootstrap a new cluster automatically, and the data directory may "
            "be in memory or in a container's writable layer.",
            fallback="true, except with --restore"),
    Setting("disposable_data", BOOLEAN,
            "Declare that the data may be lost, as in a test. The data directory may then be in "
            "memory or in a container's writable layer, and the node does not check whether the "
            "directory is a copy.", default="false"),
    Setting("restore", FILE,
            "Bootstrap a new cluster from this backup. All nodes need the same file and an empty "
            "data directory. A file that etcdctl has saved from kvraft is a backup too."),
    Setting("restore_offset_s", CLOCK_OFFSET,
            "Seconds that a restore adds to the clock when it chooses revisions and fencing "
            "tokens. Needed only if a clock was ahead at an earlier restore. Give all nodes the "
            "same value, and keep it for all later restores.", default="0"),
    Setting("client_tls_ca", FILE,
            "PEM file with the CA that verifies client certificates. Enables TLS for clients. Not "
            "needed with --client-tls-auth none."),
    Setting("client_tls_cert", FILE,
            "PEM file with the certificate that this node presents to clients."),
    Setting("client_tls_key", FILE, "PEM file with the private key of --client-tls-cert."),
    Setting("client_tls_crl", FILE,
            "PEM or DER file with certificate revocation lists. The node refuses the client "
            "certificates in them, and closes their connections when the file changes."),
    Setting("client_tls_auth", one_of(ClientAuth),
            "Whether gRPC and HTTP clients must present a certificate. With optional, the node "
            "verifies a certificate if the client presents one; with none, it does not ask. Beyond "
            "loopback, both need --require-access-control or --insecure.",
            default=ClientAuth.REQUIRED.value),
    Setting("client_tls_close_expired", BOOLEAN,
            "Close a gRPC connection when its client certificate expires, or when a CA is removed "
            "from --client-tls-ca. HTTP connections are always closed in these cases.",
            default="false"),
    Setting("peer_tls_ca", FILE,
            "PEM file with the CA that verifies peer certificates. Enables mutual TLS between "
            "nodes."),
    Setting("peer_tls_cert", FILE,
            "PEM file with the certificate that this node presents to peers."),
    Setting("peer_tls_key", FILE, "PEM file with the private key of --peer-tls-cert."),
    Setting("peer_tls_crl", FILE,
            "Like --client-tls-crl, for the peers that dial this node or that it dials."),
    Setting("peer_tls_optional", SWITCH,
            "Also allow peer connections without TLS, while you switch TLS on or off node by "
            "node. Beyond loopback, this needs --insecure."),
    Setting("require_access_control", BOOLEAN,
            "Serve only probes, metrics and the recovery token until access control is on, and "
            "refuse to switch it off. Even with --insecure, the node does not start with an "
            "unprotected peer port.", default="false"),
    Setting("insecure", BOOLEAN,
            "Start although a client, HTTP or peer listener beyond loopback is unprotected. Set it "
            "only if you trust every process that can reach the node, or if TLS ends at a proxy or "
            "a service mesh.", default="false"),
    Setting("login_ttl_s", SECONDS,
            "Lifetime of the token that a login with a password gets from this node, in seconds.",
            fallback="unlimited"),
    Setting("recovery_token_file", FILE,
            "File with a random token of at least 32 characters. Its bearer is an administrator at "
            "this node, and each use is logged. Use it if all administrators are locked out.",
            fallback="none"),
    Setting("audit_log", FILE,
            "File to which the node appends a JSON line for each administrative change, range "
            "delete, refusal, login and backup that it handles, or the word stderr. To rotate the "
            "file, rename it. Lines that cannot be written are dropped and counted.",
            fallback="off"),
    Setting("state_mib", MEBIBYTES,
            "Soft limit on the total size of keys and values, in MiB. The median of the voters' "
            "values applies, unless the limit state_bytes is set.", default="512"),
    Setting("etcd_progress_ms", MILLISECONDS,
            "Interval between the progress notifications of an idle etcd watch that has requested "
            "them, in milliseconds.", default="600000"),
    Setting("election_timeout_ms", ELECTION_TIMEOUT,
            "This node starts an election after one to two times this many milliseconds without a "
            f"leader. From {ELECTION_TIMEOUTS_MS[0]} to {ELECTION_TIMEOUTS_MS[-1]}; a higher value "
            "needs longer TTLs.", default=str(ELECTION_TIMEOUTS_MS[0])),
)}  # fmt: skip


def value_of(given: Values, name: str) -> Any:
    """Return a setting's validated value or its default; None if it has neither."""
    setting, value = SETTINGS[name], given.get(name)
    if value is None or not (value or setting.type.reads_empty):
        value = setting.default
    if value is None and setting.required:
        is_alone = name in ("name", "peers") and not {"peers", "single", "join"} & given.keys()
        hint = (
            " (a new member needs --join instead, and a single node needs only --single)"
            if is_alone
            else ""
        )
        raise ConfigError(f"{setting.flag} is missing{hint}")
    if value is None:
        return None
    return setting.type.read(value, option=setting.flag) if setting.type.read else Path(str(value))
