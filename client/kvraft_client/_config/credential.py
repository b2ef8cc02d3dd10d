"""A client's token, or its user name and password, from the arguments or the environment."""

import os
import re
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
lazy from ipaddress import ip_address

from kvraft_client._arguments.conversions import SWITCH_WORDS
from kvraft_client._arguments.wording import worded
from kvraft_client._config.port_check import host_and_port
from kvraft_client.errors import InvalidRequest
lazy from kvraft.formats.text_file import text_in
lazy from kvraft.formats.tokens import bare_token

File = str | os.PathLike[str]

VARIABLES = {
    "token": "KVRAFT_TOKEN",
    "token_file": "KVRAFT_TOKEN_FILE",
    "user": "KVRAFT_USER",
    "password": "KVRAFT_PASSWORD",
    "password_file": "KVRAFT_PASSWORD_FILE",
}
"""The environment variable that supplies the default of each argument."""
CLEARTEXT_VARIABLE = "KVRAFT_ALLOW_CLEARTEXT"
SECRET_BYTES = 4_096
"""Maximum size of a token, a password, or a file that contains either."""
_TOKEN = re.compile(r"[!-~]+")
_QUOTED_TOKEN = re.compile(r"""(["'])(?P<token>kvr_\w+)\1""")
"""An issued token as `docker --env-file` passes it on, with the quotes of the file."""


@dataclass(frozen=True, slots=True)
class Credential:
    """The secrets with which a client identifies itself. All fields are empty if it has none."""

    token: str = field(default="", repr=False)
    """The bearer token that is sent with each call. A client that uses a password has no token
    until it has logged in.
    """
    token_file: Path | None = None
    user: str = ""
    password: str = field(default="", repr=False)
    password_file: Path | None = None
    allow_cleartext: bool = False

    @property
    def needs_login(self) -> bool:
        return bool(self.user) and not self.token

    def reread(self) -> Credential:
        """Return this credential with the token or password read again from its file. If there is
        no readable file, return the credential unchanged.
        """
        with suppress(InvalidRequest):
            if self.token_file is not None and self.token_file.is_file():
                return replace(self, token=_token_in(self.token_file))
            if self.password_file is not None and self.password_file.is_file():
                return replace(self, password=read_secret("password", self.password_file))
        return self

    def cleartext_problem(self, endpoint: str, secret: str) -> str | None:
        """Return an error message if a secret must not be sent to `endpoint` without TLS, or None
        if sending it is allowed.
        """
        secret = secret or ("password" if self.user else "token" if self.token else "")
        if self.allow_cleartext or not secret or _is_loopback(endpoint):
            return None
        return (
            f"the {secret} would travel in clear text, because the connection to {endpoint} has "
            f"no TLS and is not on loopback: set KVRAFT_TLS_CA or pass {worded('ca=')}, or accept "
            f"the risk with {CLEARTEXT_VARIABLE}=true or {worded('allow_cleartext=True')}"
        )


ANONYMOUS = Credential()


def credential_of(
    *,
    token: str | None = None,
    token_file: File | None = None,
    user: str | None = None,
    password: str | None = None,
    password_file: File | None = None,
    allow_cleartext: bool | None = None,
) -> Credential:
    """Validate a client's credential arguments, and fill in their defaults from the environment.

    An empty argument or variable counts as absent. An empty argument also disables the defaults.
    """
    for name, text in (("token", token), ("user", user), ("password", password)):
        if not isinstance(text, str | None):
            raise TypeError(f"{name} must be a str, not {type(text).__name__}")
    given = _with_defaults(
        {"token": token, "token_file": token_file, "user": user},
        {"password": password, "password_file": password_file},
    )
    allowed = _allows_cleartext(allow_cleartext)
    path = given.get("token_file") or given.get("password_file")
    file = None if path is None else Path(path).absolute()
    if "user" not in given:
        found = _token_in(file) if file else given.get("token")
        return Credential(_checked(found) if found else "", file, allow_cleartext=allowed)
    secret = read_secret("password", file) if file else given["password"]
    return Credential("", None, given["user"], secret, file, allowed)


def _with_defaults(
    identities: dict[str, File | None], passwords: dict[str, File | None]
) -> dict[str, str]:
    """Return the credential arguments that are set, with defaults from the environment. Raises
    InvalidRequest if they conflict or are incomplete.
    """
    given = _one_of(identities, has_defaults=True)
    given |= _one_of(passwords, has_defaults="user" in given)
    has_password = "password" in given or "password_file" in given
    if ":" in given.get("user", ""):
        raise InvalidRequest(
            "the user name must not contain a colon: give the password separately, for example "
            "in KVRAFT_PASSWORD"
        )
    if "user" in given and not has_password:
        raise InvalidRequest(
            f"the user {given['user']!r} needs a password: set KVRAFT_PASSWORD or "
            f"KVRAFT_PASSWORD_FILE, or pass {worded('password=')}"
        )
    if has_password and "user" not in given:
        raise InvalidRequest(worded("a password needs a user name: set KVRAFT_USER, or pass user="))
    return given


def _one_of(arguments: dict[str, File | None], *, has_defaults: bool) -> dict[str, str]:
    """Return the argument that is set among mutually exclusive `arguments`, as a dictionary.

    If none was passed and `has_defaults` is true, read their environment variables instead. Raises
    InvalidRequest if more than one is set.
    """
    is_default = has_defaults and all(each is None for each in arguments.values())
    if is_default:
        arguments = {name: os.environ.get(VARIABLES[name]) for name in arguments}
    given = {name: os.fspath(each) for name, each in arguments.items() if each}
    if len(given) > 1:
        names = " and ".join(VARIABLES[name] if is_default else name for name in given)
        raise InvalidRequest(f"the credential is ambiguous, because {names} are set: keep only one")
    return given


def _allows_cleartext(given: object) -> bool:
    if isinstance(given, bool):
        return given
    if given is not None:  # the string "false" must not count as consent
        raise InvalidRequest(f"allow_cleartext must be True or False, not {given!r}")
    text = os.environ.get(CLEARTEXT_VARIABLE, "").strip().lower() or "false"
    if text not in SWITCH_WORDS:
        raise InvalidRequest(f"{CLEARTEXT_VARIABLE} must be true or false")
    return SWITCH_WORDS[text]


def read_secret(kind: str, file: File) -> str:
    """Return the text of a token or password file, without its final line break.

    The file may have a byte order mark, and may be in UTF-16. Surrounding whitespace is stripped
    from a token, but not from a password.

    Error messages include the path only if the file exists, because the user may have passed the
    secret itself instead of a path.
    """
    try:
        with Path(file).open("rb") as opened:
            data = opened.read(SECRET_BYTES + 1)
    except (OSError, ValueError) as error:
        named = f" {file}" if os.path.lexists(file) else ""
        why = getattr(error, "strerror", None) or "the path is invalid"
        raise InvalidRequest(f"cannot read the {kind} file{named}: {why}") from None
    text = text_in(data)
    text = bare_token(text) if kind == "token" else text.rstrip("\r\n")
    if not text.strip():
        raise InvalidRequest(f"the {kind} file {file} is empty: write the {kind} into it")
    if len(data) > SECRET_BYTES or "\n" in text or "\ufffd" in text:
        raise InvalidRequest(
            f"the {kind} file {file} must contain only one short line of UTF-8 or UTF-16"
        )
    return text


def _token_in(file: Path) -> str:
    return _checked(read_secret("token", file))


def _checked(token: str) -> str:
    """Strip whitespace from a token, and raise InvalidRequest if the token is malformed.

    gRPC would also reject a malformed token, but its error message would reveal the token.
    """
    token = bare_token(token)
    if quoted := _QUOTED_TOKEN.fullmatch(token):
        token = quoted["token"]
    if len(token) > SECRET_BYTES or not _TOKEN.fullmatch(token):
        raise InvalidRequest(
            "the token is malformed: it must be one word of ASCII characters, exactly as "
            "`kvraft token create` printed it"
        )
    return token


def _is_loopback(endpoint: str) -> bool:
    host, _ = host_and_port(endpoint)
    try:
        address = ip_address(host)
    except ValueError:
        return host.lower() == "localhost"
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback
