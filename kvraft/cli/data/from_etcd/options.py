"""The options of `kvraft import --from-etcd`. This module loads neither gRPC nor etcd's API."""

from dataclasses import dataclass
from typing import Annotated, Any

import typer


def _option(name: str, metavar: str, text: str) -> Any:
    return typer.Option(name, help=text, metavar=metavar)


FromEtcd = Annotated[
    str | None,
    _option("--from-etcd", "URL,...", "Copy from a running etcd instead of from a file."),
]
Prefix = Annotated[
    str | None, _option("--prefix", "P", "From etcd, copy only the keys with this prefix.")
]
KeepExtra = Annotated[
    bool, typer.Option("--keep-extra", help="Keep the keys that kvraft has and etcd lacks.")
]
DeleteExtra = Annotated[
    bool, typer.Option("--delete-extra", help="Delete the keys that kvraft has and etcd lacks.")
]
Ca = Annotated[
    str | None, _option("--etcd-ca", "FILE", "etcd's CA certificate. Default: $ETCDCTL_CACERT.")
]
Cert = Annotated[
    str | None,
    _option("--etcd-cert", "FILE", "Client certificate for etcd. Default: $ETCDCTL_CERT."),
]
Key = Annotated[
    str | None, _option("--etcd-key", "FILE", "Private key for etcd. Default: $ETCDCTL_KEY.")
]
User = Annotated[
    str | None, _option("--etcd-user", "NAME", "Log in to etcd. Default: $ETCDCTL_USER.")
]
PasswordFile = Annotated[
    str | None,
    _option(
        "--etcd-password-file",
        "FILE",
        "File with that user's password. Default: the value of $ETCDCTL_PASSWORD, or a prompt.",
    ),
]


@dataclass(frozen=True, slots=True)
class EtcdOptions:
    """How to reach etcd, as given on the command line."""

    endpoints: str
    ca: str | None
    cert: str | None
    key: str | None
    user: str | None
    password_file: str | None


@dataclass(frozen=True, slots=True)
class Choices:
    """Which keys to copy, and how to treat the keys that kvraft already has."""

    prefix: bytes
    overwrite: bool
    skip_existing: bool
    keep_extra: bool
    delete_extra: bool
    dry_run: bool
