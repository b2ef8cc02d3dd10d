"""etcd's settings, and what replaces each of them. kvraft reads none of them."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

GUIDE: Final = "docs/moving-from-etcd.md"
_ADDRESS: Final = " HOST:PORT, without a scheme"
EQUIVALENTS: Final = {
    "listen-client-urls": f"--listen{_ADDRESS}",
    "listen-client-http-urls": f"--http-listen{_ADDRESS}",
    "enable-grpc-gateway": "--http-listen, which also enables the JSON gateway",
    "advertise-client-urls": f"--advertise{_ADDRESS}",
    "listen-peer-urls": f"--peer-listen{_ADDRESS}",
    "initial-advertise-peer-urls": f"--peer-advertise{_ADDRESS}",
    "listen-metrics-urls": f"--metrics-listen{_ADDRESS}",
    "initial-cluster": "--peers NAME=HOST:PORT,..., or --single",
    "initial-cluster-state": "--peers for a new cluster, or --join for an existing one",
    "initial-cluster-token": "--cluster",
    "host-whitelist": "--http-host",
    "cert-file": "--client-tls-cert",
    "key-file": "--client-tls-key",
    "trusted-ca-file": "--client-tls-ca",
    "client-cert-auth": "--client-tls-auth, which is `required` by default",
    "peer-cert-file": "--peer-tls-cert",
    "peer-key-file": "--peer-tls-key",
    "peer-trusted-ca-file": "--peer-tls-ca",
    "peer-client-cert-auth": "--peer-tls-ca, with which peers always need certificates",
    "auth-token-ttl": "--login-ttl-s",
    "quota-backend-bytes": "--state-mib, in MiB",
    "watch-progress-notify-interval": "--etcd-progress-ms, in milliseconds",
    "auto-compaction-mode": "`kvraft limits`, which sets the size and age of the history",
    "auto-compaction-retention": "`kvraft limits`, which sets the size and age of the history",
    "force-new-cluster": "--restore with a backup",
    "config-file": "--config with a TOML file",
    "name": "--name",
    "data-dir": "--data-dir",
}
"""The kvraft equivalent of each etcd flag, by the flag's name. The last two flags have the same
name in kvraft, and are listed only for their ETCD_ environment variables.
"""
_WITHOUT_EQUIVALENT: Final = (
    "auth-token", "auto-tls", "backend-", "bcrypt-cost", "bootstrap-defrag-", "cipher-suites",
    "client-cert-", "client-crl-file", "client-key-file", "compact-hash-", "compaction-", "cors",
    "corrupt-check-", "discovery", "distributed-tracing-", "downgrade-check-", "election-timeout",
    "enable-", "experimental-", "feature-gates", "grpc-keepalive-", "heartbeat-interval",
    "initial-election-", "log-", "logger", "max-concurrent-streams", "max-learners",
    "max-request-bytes", "max-snapshots", "max-txn-ops", "max-wals", "memory-mlock",
    "peer-auto-tls", "peer-cert-allowed-", "peer-client-", "peer-crl-file", "peer-skip-",
    "pre-vote", "raft-", "self-signed-", "snapshot-c", "socket-reuse-", "strict-reconfig-check",
    "tls-max-version", "tls-min-version", "unsafe-no-fsync", "v2-deprecation", "wal-dir",
    "warning-",
)  # fmt: skip
"""Name prefixes of the etcd flags that have no equivalent in kvraft."""


def advice(flag: str) -> str | None:
    """Return advice on what to use instead of an etcd flag, or None if it is not an etcd flag.

    `flag` is the flag's name without leading dashes.
    """
    if (equivalent := EQUIVALENTS.get(flag.removeprefix("experimental-"))) is not None:
        return f"use {equivalent}"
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
