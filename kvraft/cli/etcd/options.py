"""The options of imports from etcd and exports to it. This module does not load etcd's API."""

from dataclasses import dataclass

import click

from_etcd_option = click.option(
    "--from-etcd", metavar="URL,...", help="Copy from a running etcd instead of from a file."
)
to_etcd_option = click.option(
    "--to-etcd", required=True, metavar="URL,...", help="The etcd cluster that gets the copy."
)
allow_open_option = click.option(
    "--allow-open",
    is_flag=True,
    help="Copy from a store that requires logins to a store that does not.",
)
allow_loss_option = click.option(
    "--allow-loss",
    is_flag=True,
    help="Import even if versions or revisions fall, keys change their order, resumed watches can "
    "miss deletions, or FILE lacks keys or has Consul's flags.",
)
compact_option = click.option(
    "--compact",
    is_flag=True,
    help="With --prefix, compact kvraft's history even if the store is in use.",
)
prefix_option = click.option(
    "--prefix", metavar="P", help="From etcd or a backup, copy only the keys with this prefix."
)
keep_extra_option = click.option(
    "--keep-extra", is_flag=True, help="Keep the keys that kvraft has and etcd lacks."
)
delete_extra_option = click.option(
    "--delete-extra", is_flag=True, help="Delete the keys that kvraft has and etcd lacks."
)
ca_option = click.option(
    "--etcd-ca", metavar="FILE", help="etcd's CA certificate. Default: $ETCDCTL_CACERT."
)
cert_option = click.option(
    "--etcd-cert", metavar="FILE", help="Client certificate for etcd. Default: $ETCDCTL_CERT."
)
key_option = click.option(
    "--etcd-key", metavar="FILE", help="Private key for etcd. Default: $ETCDCTL_KEY."
)
user_option = click.option(
    "--etcd-user", metavar="NAME", help="Log in to etcd. Default: $ETCDCTL_USER."
)
password_file_option = click.option(
    "--etcd-password-file",
    metavar="FILE",
    help="File with that user's password. Default: the value of $ETCDCTL_PASSWORD, or a prompt.",
)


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
