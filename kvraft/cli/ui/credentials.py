"""Turns the credential options into client arguments. No option takes a secret itself, because
other users of the machine can read command lines.
"""

import os
import sys
from functools import cache
from pathlib import Path
from typing import Any
lazy from getpass import getpass

import click

lazy from kvraft_client._config.credential import VARIABLES, read_secret

TOKEN_VARIABLES = ("KVRAFT_TOKEN", "KVRAFT_TOKEN_FILE")
PASSWORD_VARIABLES = ("KVRAFT_PASSWORD", "KVRAFT_PASSWORD_FILE")


def credential_arguments(
    token_file: str | None, user: str | None, password_file: str | None
) -> dict[str, Any]:
    """Return the credential arguments for `Client`, which reads unset ones from the environment."""
    options = {"--token-file": token_file, "--user": user, "--password-file": password_file}
    for option, text in options.items():
        if text == "":
            raise click.BadParameter(f"{option} is empty: give a value, or omit the option")
    if token_file is not None and (user, password_file) != (None, None):
        raise click.BadParameter("give either --token-file, or --user and its password")
    if token_file is not None:
        return _from_file("token", token_file)
    if password_file is not None:
        return {"token": None, "user": user, **_from_file("password", password_file)}
    if user is None and not any(map(os.environ.get, TOKEN_VARIABLES)):
        user = os.environ.get("KVRAFT_USER") or None
    has_terminal = sys.stdin is not None and sys.stdin.isatty()
    may_ask = has_terminal and not any(map(os.environ.get, PASSWORD_VARIABLES))
    if user is not None and ":" not in user and may_ask:
        return {"user": user, "password": _prompted(user)}
    return {"token": None, "user": user}


def credential_advice(token_file: str | None, user: str | None) -> str:
    """Return the advice to append to an UNAUTHENTICATED error; empty if there is a credential."""
    if token_file or user or any(map(os.environ.get, (*TOKEN_VARIABLES, "KVRAFT_USER"))):
        return ""
    return " (set $KVRAFT_TOKEN, or give --token-file or --user)"


def credential_variables(arguments: dict[str, Any]) -> dict[str, str]:
    """Return the environment variables that give a child process the same credential."""
    given = {VARIABLES[name]: text for name, text in arguments.items() if text is not None}
    replaced = []
    if given.keys() & {*TOKEN_VARIABLES, "KVRAFT_USER"}:
        replaced += [*TOKEN_VARIABLES, "KVRAFT_USER"]
    if given.keys() & set(PASSWORD_VARIABLES):
        replaced += PASSWORD_VARIABLES
    return {**{name: "" for name in replaced if name in os.environ}, **given}


def _from_file(kind: str, name: str) -> dict[str, Any]:
    if (path := Path(name).absolute()).is_file():
        return {f"{kind}_file": str(path)}
    return {kind: _read_once(kind, name)}


@cache
def _read_once(kind: str, name: str) -> str:
    """Read a secret from a pipe and cache it, because a command may create several clients."""
    return read_secret(kind, name)


@cache
def _prompted(user: str) -> str:
    return getpass(f"Password of {user}: ")
