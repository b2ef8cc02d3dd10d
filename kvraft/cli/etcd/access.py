"""Turns options and environment variables into the addresses and credentials of both stores."""

import os
import sys
from dataclasses import replace
from getpass import getpass

import click
import grpc

from kvraft.cli.etcd.options import EtcdOptions
from kvraft.cli.ui.arguments import path_of
from kvraft.cli.ui.options import Settings, endpoints_of
from kvraft.migration.access import Access, Login
from kvraft_client._config.connection import configure
from kvraft_client._config.credential import credential_of, read_secret
from kvraft_client._config.endpoint_list import addresses_in, scheme_of
from kvraft_client.errors import InvalidRequest

SAFE_WAYS = "--etcd-password-file or $ETCDCTL_PASSWORD"


def kvraft_access(settings: Settings) -> Access:
    given = settings.access
    config = configure(
        endpoints_of(settings.endpoints),
        ca=given["ca"],
        cert=given["cert"],
        key=given["key"],
        cluster=given["cluster"],
    )
    metadata = [("kvraft-cluster", config.cluster)] if config.cluster else []

    def token() -> str | None:
        with replace(settings, fails_fast=False).client() as kv:
            return kv.access.token()

    return Access("kvraft", config.endpoints, config.credentials, None, metadata, token(), token)


def etcd_access(options: EtcdOptions, settings: Settings) -> Access:
    """Read the options as etcdctl does: a URL's scheme decides whether TLS is used."""
    if "@" in options.endpoints:
        raise click.BadParameter(
            f"{options.option} takes no credentials: use --etcd-user, and {SAFE_WAYS}"
        )
    try:
        scheme = scheme_of(options.endpoints)
    except InvalidRequest as error:
        raise click.BadParameter(f"{options.option}: {error}") from error
    ca, cert, key = options.ca, options.cert, options.key
    if scheme != "http":
        ca, cert, key = _given(ca, "CACERT"), _given(cert, "CERT"), _given(key, "KEY")
    elif (ca, cert, key) != (None, None, None):
        raise click.BadParameter(
            f"{options.option}: the TLS options need https:// instead of http://"
        )
    try:
        config = configure(addresses_in(options.endpoints), ca=ca, cert=cert, key=key)
    except InvalidRequest as error:
        raise click.BadParameter(f"cannot connect to etcd: {error}") from error
    credentials = config.credentials
    if credentials is None and scheme == "https":
        credentials = grpc.ssl_channel_credentials()
    access = Access("etcd", config.endpoints, credentials, _login(options))
    if access.login is not None:
        refuse_cleartext(access, settings, "https:// and --etcd-ca")
    return access


def refuse_cleartext(store: Access, settings: Settings, tls_options: str) -> None:
    """Raise BadParameter if the rule for kvraft's passwords forbids sending one to `store`."""
    rule = credential_of(token="", allow_cleartext=settings.allow_cleartext)
    for each in store.endpoints if store.credentials is None else ():
        if rule.cleartext_problem(each, "password"):
            raise click.BadParameter(
                f"etcd's password would travel in clear text, because the connection to "
                f"{store.name} at {each} has no TLS and is not on loopback: use {tls_options}, or "
                "accept the risk with --allow-cleartext"
            )


def _given(option: str | None, variable: str) -> str | None:
    return (os.environ.get(f"ETCDCTL_{variable}") or None) if option is None else option


def _login(options: EtcdOptions) -> Login | None:
    if ":" in (options.user or ""):
        raise click.BadParameter(
            "--etcd-user takes only a name, because other users of this machine can read command "
            f"lines: give the password by {SAFE_WAYS}"
        )
    user, _, password = (_given(options.user, "USER") or "").partition(":")
    if not user:
        if options.password_file is not None:
            raise click.BadParameter("--etcd-password-file needs --etcd-user")
        return None
    if options.password_file is not None:
        return Login(user, read_secret("password", path_of(options.password_file)))
    if password := password or os.environ.get("ETCDCTL_PASSWORD", ""):
        return Login(user, password)
    if sys.stdin is None or not sys.stdin.isatty():
        raise click.BadParameter(f"the etcd user {user} needs a password: use {SAFE_WAYS}")
    return Login(user, getpass(f"Password of the etcd user {user}: "))
