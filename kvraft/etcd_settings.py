"""etcd's settings, and what replaces each of them. kvraft reads none of them."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

GUIDE: Final = "docs/reference/etcd-compatibility.md"
_ADDRESS: Final = " with one HOST:PORT, without a scheme"
EQUIVALENTS: Final = {
    "name": "--name",
    "advertise-client-urls": f"--advertise{_ADDRESS}",
    "initial-advertise-peer-urls": f"--peer-advertise{_ADDRESS}",
    "watch-progress-notify-interval": "--etcd-progress-ms, in milliseconds",
    "election-timeout": "--election-timeout-ms, from 500 to 5000",
}
"""The kvraft flag that behaves like an etcd flag, by the name of etcd's flag."""

_HISTORY: Final = (
    "kvraft always trims its history, by size and age, so old revisions can disappear earlier; "
    "set the bounds with `kvraft limits`"
)
_FIXED: Final = "kvraft's limit is fixed at etcd's default, so larger requests fail"
_ONE_PEER_PAIR: Final = (
    "a node also dials with --peer-tls-cert and --peer-tls-key, so that certificate must allow "
    "server and client authentication"
)
DIFFERENCES: Final = {
    "data-dir": "use --data-dir with a new directory, because kvraft cannot read etcd's files",
    "wal-dir": "kvraft keeps its log in --data-dir, so put that directory on the fast disk",
    "config-file": "use --config with a TOML file; unlike in etcd, flags and variables override it",
    "initial-cluster": "use --peers NAME=HOST:PORT,... with 3, 5 or 7 members, or --single",
    "initial-cluster-state": "use --peers for a new cluster, or --join for an existing one",
    "initial-cluster-token": "use --cluster; unlike etcd's token, that name is shown to clients, "
    "and peers compare it on every connection",
    "force-new-cluster": "kvraft never reuses the data directory for a new cluster; make a backup "
    "from it with `kvraft snapshot save`, and pass the backup to --restore",
    "quota-backend-bytes": "use --state-mib, in MiB; it counts only the present keys and values, "
    "which must also fit into memory",
    "auto-compaction-mode": _HISTORY,
    "auto-compaction-retention": _HISTORY,
    "max-request-bytes": _FIXED,
    "max-txn-ops": _FIXED,
    "heartbeat-interval": "kvraft's interval is fixed at etcd's default of 100 ms",
    "peer-client-cert-file": _ONE_PEER_PAIR,
    "peer-client-key-file": _ONE_PEER_PAIR,
    **dict.fromkeys(
        ("enable-v2", "enable-v2v3", "proxy"), "kvraft has no v2 API, so programs that use it fail"
    ),
}
"""Advice for the etcd flags whose counterpart in kvraft behaves differently."""

_REVOKED: Final = "without it, revoked certificates are accepted again"
_ANY_PEER: Final = (
    "kvraft checks no names or addresses in peer certificates, so every certificate of "
    "--peer-tls-ca can act as a node; use a CA that signs only this cluster's nodes"
)
_MORE_HTTP: Final = "which also opens the JSON gateway, kvraft's HTTP API and the console"
RESTRICTIONS: Final = {
    "listen-client-urls": f"use --listen{_ADDRESS}; for https, also set --client-tls-cert",
    "listen-peer-urls": f"use --peer-listen{_ADDRESS}; for https, also set --peer-tls-cert",
    "listen-client-http-urls": f"use --http-listen{_ADDRESS}, {_MORE_HTTP} on --listen",
    "enable-grpc-gateway": f"for true, use --http-listen, {_MORE_HTTP} on --listen; for false, "
    "omit --http-listen",
    "listen-metrics-urls": f"use --metrics-listen{_ADDRESS}; it never has TLS, so anybody who "
    "reaches it can read the metrics",
    "cert-file": "use --client-tls-cert",
    "key-file": "use --client-tls-key",
    "auto-tls": "a node generates no certificate, so set --client-tls-cert",
    "trusted-ca-file": "use --client-tls-ca, without which clients need no certificate; a "
    "certificate always identifies the user with its name, which in etcd needs a further flag",
    "client-cert-auth": "keep --client-tls-auth at `required`; with another value, anybody can "
    "connect without a certificate",
    "client-crl-file": f"use --client-tls-crl; {_REVOKED}",
    "client-cert-allowed-hostname": "kvraft has no such filter, so every certificate of "
    "--client-tls-ca is accepted; switch access control on, or use a CA for only these clients",
    "peer-cert-file": "use --peer-tls-cert",
    "peer-key-file": "use --peer-tls-key",
    "peer-auto-tls": "a node generates no certificate, so set --peer-tls-cert",
    "peer-client-cert-auth": "use --peer-tls-ca, which requires certificates",
    "peer-trusted-ca-file": f"use --peer-tls-ca; unlike etcd, {_ANY_PEER}",
    "peer-cert-allowed-cn": _ANY_PEER,
    "peer-cert-allowed-hostname": _ANY_PEER,
    "peer-skip-client-san-verification": _ANY_PEER,
    "peer-crl-file": f"use --peer-tls-crl; {_REVOKED}",
    "tls-min-version": "kvraft always accepts TLS 1.2 and 1.3, and cannot refuse TLS 1.2",
    "tls-max-version": "kvraft always accepts TLS 1.2 and 1.3, and cannot refuse TLS 1.3",
    "cipher-suites": "kvraft accepts all default cipher suites of its TLS library, including "
    "those that you have excluded",
    "host-whitelist": "use --http-host, which has no wildcard and also applies with TLS; IP "
    "addresses, localhost and the host names in the node's settings are always accepted",
    "cors": "omitting it opens nothing, because kvraft allows no other origin",
    "auth-token-ttl": "omit it, but a copied token then works until the password changes; "
    "--login-ttl-s differs, because use does not extend a login, so that busy clients fail unless "
    "they log in again",
    "auth-token": "kvraft accepts only its own tokens and no JWT; a copied token works until the "
    "password changes, unless you set --login-ttl-s",
    "bcrypt-cost": "kvraft hashes passwords at a fixed cost, so a raised cost no longer slows "
    "down guessing",
    "max-concurrent-streams": "kvraft's limits are fixed, and allow one connection thousands of "
    "streams",
}
"""Advice for the etcd flags that restrict access. A text says if the change can open anything."""

_WITHOUT_EQUIVALENT: Final = (
    "backend-", "bootstrap-defrag-", "client-cert-file", "client-key-file", "compact-hash-",
    "compaction-", "corrupt-check-", "debug", "discovery", "distributed-tracing-",
    "downgrade-check-", "enable-", "experimental-", "feature-gates", "grpc-keepalive-",
    "initial-election-", "log-", "logger", "max-learners", "max-snapshots", "max-wals",
    "memory-mlock", "pre-vote", "proxy-", "raft-", "self-signed-", "snapshot-c", "socket-reuse-",
    "strict-reconfig-check", "unsafe-no-fsync", "v2-deprecation", "warning-",
)  # fmt: skip
"""Name prefixes of etcd's other flags. None of them restricts access."""


def advice(flag: str) -> str | None:
    """Return advice on what to use instead of an etcd flag, or None if it is not an etcd flag.

    `flag` is the flag's name without leading dashes.
    """
    name = flag.removeprefix("experimental-")
    if name in EQUIVALENTS:
        return f"use {EQUIVALENTS[name]}"
    if text := DIFFERENCES.get(name) or RESTRICTIONS.get(name):
        return text
    return "kvraft has no equivalent, so omit it" if flag.startswith(_WITHOUT_EQUIVALENT) else None


def about_flags(arguments: Iterable[str]) -> Iterator[str]:
    """Yield a line for each of etcd's flags among the arguments."""
    for argument in arguments:
        flag = argument.partition("=")[0]
        if flag.startswith("-") and (instead := advice(flag.lstrip("-"))):
            yield f"{flag} is a flag of etcd: {instead}"


def about_variables(environment: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each variable that would configure an etcd server."""
    for name in sorted(environment):
        flag = name.removeprefix("ETCD_").lower().replace("_", "-")
        if name.startswith("ETCD_") and (instead := advice(flag)):
            yield f"ignoring {name}, which is a setting of etcd: {instead}"
