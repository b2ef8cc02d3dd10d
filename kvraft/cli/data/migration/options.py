"""The options of imports from etcd and exports to it. This module does not load etcd's API."""

from dataclasses import dataclass
from typing import Annotated, Any

import typer


def _option(name: str, metavar: str, text: str) -> Any:
    return typer.Option(name, help=text, metavar=metavar)


FromEtcd = Annotated[
    str | None,
    _option("--from-etcd", "URL,...", "Copy from a running etcd instead of from a file."),
]
ToEtcd = Annotated[str, _option("--to-etcd", "URL,...", "The etcd cluster that gets the copy.")]
AllowOpen = Annotated[
    bool,
    typer.Option(
        "--allow-open", help="Copy from a store that requires logins to a store that does not."
    ),
]
Compact = Annotated[
    bool,
    typer.Option(
        "--compact", help="With --prefix, compact kvraft's history even if the store is in use."
    ),
]
Prefix = Annotated[
    str | None,
    _option("--prefix", "P", "From etcd or a backup, copy only the keys with this prefix."),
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

    option: str
    """The option that gave the endpoints, for messages."""
    endpoints: str
    ca: str | None
    cert: str | None
    key: str | None
    user: str | None
    password_file: str | None


@dataclass(frozen=True, slots=True)
class Choices:
    """Which keys to copy, and how to treat the keys that the target already has."""

    prefix: bytes = b""
    overwrite: bool = False
    skip_existing: bool = False
    keep_extra: bool = False
    delete_extra: bool = False
    dry_run: bool = False
    allow_open: bool = False
    compact: bool = False
    keep_journal: bool = False
