"""Reads a node's settings: flags override environment variables, which override a TOML file.

`table` defines each setting once, `values` parses single values, and `rules` checks several
settings together. Errors name the flag, the variable or the file's key, the allowed values and the
given value.
"""

import argparse
import difflib
import os
import re
import tomllib
import unicodedata
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NoReturn

from kvraft import etcd_settings, platforms
from kvraft.config.rules import build_config, given_rejoin
from kvraft.config.server import ServerConfig
from kvraft.config.table import PREFIX, SETTINGS, SINGLE_NAME, Setting, Values, value_of
from kvraft.config.values import ADDRESSES, ConfigError, parse_peers
from kvraft.formats.duration import milliseconds_in
from kvraft.formats.pem import without_keys
from kvraft.formats.text_file import text_of

OTHER_VARIABLES = re.compile(
    # The first lines of the pattern match kvraft's own variables that are not node settings. The
    # last line matches the variables that Kubernetes sets for a service named kvraft.
    r"KVRAFT_(ENDPOINTS|TLS_(CA|CERT|KEY)|LOCK|FENCE|GOES_ON|CHAOS_.*|REGENERATE"
    r"|TOKEN(_FILE)?|USER|PASSWORD(_FILE)?|ALLOW_CLEARTEXT"
    r"|STATUS_ALL|(.*_)?SERVICE_(HOST|PORT.*)|(.*_)?PORT(_[0-9]+_.*)?)"
)
"""Known KVRAFT_ variables that are not node settings."""
TYPO_SIMILARITY = 0.8
"""An unknown variable whose name is at least this similar to a setting is rejected as a typo."""
_UNSEEN = r"\x00-\x1f\x7f\u200b-\u200f\u2028\u2029\u2060\ufeff"
AROUND = re.compile(rf"^[\s{_UNSEEN}]+|[\s{_UNSEEN}]+$")
"""Matches whitespace and invisible characters around a value, which env files often contain."""
QUOTED = re.compile(r"""(?:(["'])|[“„‘])(?P<text>.*)(?:\1|[“”’])""", re.DOTALL)  # noqa: RUF001
VARIABLE = re.compile(r"\$[A-Za-z_{(]|%\w+%|`.+`|\{\{")
"""Matches a placeholder that a shell or a template should have expanded."""
NO_PATH = re.compile(rf"^[=<\\]|^[A-Za-z]:\\|^\w+://|\s#|;$|[{_UNSEEN}]")
"""Detects values that are not file paths: URLs, Windows paths, or text with a trailing comment."""
CONTENT = re.compile("-----BEGIN |[^/]{256}")
"""Detects that a setting holds a file's content, such as a PEM key, instead of the file's path."""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        """Print the usage error with any private key redacted, and exit."""
        super().error(without_keys(message))


def parser() -> argparse.ArgumentParser:
    result = _Parser(
        prog="kvraft serve",
        description="Run one node in the foreground. Each option can also be set as an environment "
        "variable (--data-dir as KVRAFT_DATA_DIR) or in the TOML file given by --config (as "
        "data_dir). A listener on [::]:PORT accepts IPv6 and IPv4 connections, and also works on a "
        "machine without IPv6. A duration is a number in the unit that ends the option's name, or "
        "has units of its own, as in --election-timeout-ms 2s.",
        epilog="Example: kvraft serve --name n1 --data-dir /var/lib/kvraft "
        "--listen 127.0.0.1:4379 --peer-listen 127.0.0.1:4380 "
        "--peers n1=127.0.0.1:4380,n2=127.0.0.1:4390,n3=127.0.0.1:4400",
    )
    for each in SETTINGS.values():
        default = each.default or each.fallback
        note = f" Default: {default}." if default else ""
        result.add_argument(each.flag, help=each.description + note, **each.type.argument)
    return result


def load(arguments: Sequence[str], environment: Mapping[str, str] = os.environ) -> ServerConfig:
    """Return a node's settings, or raise ConfigError."""
    flags = _flags(arguments)
    _refuse_misspelt(environment, flags)
    path = _toml_path(flags, environment)
    given = _read_toml(path) if path else {}
    origins = {name: f"--config: {path}: {name}" for name in given}
    for name, setting in SETTINGS.items():
        if setting.variable in environment and name != "config":
            if name in given and name not in flags:
                _refuse_erasure(setting, environment[setting.variable], given[name], path)
            given[name] = environment[setting.variable]
            origins[name] = f"{setting.variable}: {setting.flag}"
    if "restore" in flags:
        given = _for_restore(given, flags)
    given |= {name: value for name, value in flags.items() if name != "config"}
    try:
        return build_config({name: _plain(SETTINGS[name], value) for name, value in given.items()})
    except ConfigError:
        for name in sorted(given.keys() - flags.keys()):  # name the source of a wrong value
            if name in origins:
                _check_alone(SETTINGS[name], given[name], origins[name])
        raise


def _refuse_erasure(setting: Setting, variable: str, in_file: Any, path: Path | None) -> None:
    """Refuse an empty variable beside a value in the file. It often expands an unset variable."""
    if in_file not in ("", [], {}) and not _plain(setting, variable, setting.variable):
        raise ConfigError(
            f"{setting.variable} is empty, which could mean the value of {setting.name} in {path}, "
            "or no value: unset the variable to use the file's value, or remove the setting from "
            "the file"
        )


def _check_alone(setting: Setting, given: Any, origin: str) -> None:
    """Raise ConfigError, naming `origin` instead of the flag, if a value is wrong in itself."""
    value = _plain(setting, given, origin)
    if setting.type.read and (value or setting.type.reads_empty):
        setting.type.read(value, option=origin)


def _for_restore(given: Values, flags: Values) -> dict[str, Any]:
    """Drop the old cluster's settings that conflict with the --restore flag and its member list.

    A node that is restored with --single keeps its peer listener. If members of the old cluster are
    still running, they can then connect to the node, which delays the restore.
    """
    dropped, kept = {"rejoin"}, {}
    if given_rejoin({"rejoin": _plain(SETTINGS["rejoin"], given.get("rejoin"))}) is False:
        dropped.clear()
    is_single = bool(value_of(flags, "single"))
    if is_single or "peers" in flags or given.get("peers"):
        dropped.add("join")
    if "peers" in flags:
        dropped.add("single")
    if is_single and given.get("peers"):
        dropped.add("peers")
        old = {name: _plain(SETTINGS[name], value) for name, value in {**given, **flags}.items()}
        if own := value_of(old, "peers").get(value_of({"name": SINGLE_NAME, **old}, "name")):
            kept = dict.fromkeys(("peer_listen", "peer_advertise"), str(own))
    return kept | {name: value for name, value in given.items() if name not in dropped}


def are_piped(arguments: Sequence[str], environment: Mapping[str, str] = os.environ) -> bool:
    """Return whether the configuration file is a pipe, which can be read only once."""
    path = _toml_path(_flags(arguments), environment)
    return path is not None and path.is_fifo()


def _toml_path(flags: Values, environment: Mapping[str, str]) -> Path | None:
    path = flags.get("config") or environment.get(SETTINGS["config"].variable)
    return Path(_plain(SETTINGS["config"], path)) if path else None


def misspelt(environment: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each unknown KVRAFT_ variable."""
    for name, meant in _unknown_variables(environment):
        yield f"ignoring unknown setting {name}{_did_you_mean(meant, PREFIX)}"


def _unknown_variables(environment: Mapping[str, str]) -> Iterator[tuple[str, str | None]]:
    """Yield each unknown KVRAFT_ variable, with the closest setting name in upper case."""
    options = [name.upper() for name in SETTINGS]
    for name in sorted(environment):
        start, option = name[: len(PREFIX)], name[len(PREFIX) :]
        is_option = start == PREFIX and option in options
        if start.upper() == PREFIX and not is_option and not OTHER_VARIABLES.fullmatch(name):
            yield name, _closest(option.upper(), options)


def _refuse_misspelt(environment: Mapping[str, str], flags: Values) -> None:
    """Reject a misspelt environment variable, unless the intended setting is also set correctly."""
    for name, meant in _unknown_variables(environment):
        if (
            meant is not None
            and _closest(name[len(PREFIX) :].upper(), [meant], TYPO_SIMILARITY)
            and meant.lower() not in flags
            and PREFIX + meant not in environment
        ):
            raise ConfigError(f"unknown setting {name}{_did_you_mean(meant, PREFIX)}")


def _flags(arguments: Sequence[str]) -> dict[str, Any]:
    """Return the settings given as flags. An unknown flag exits the process."""
    reader = parser()
    found, unknown = reader.parse_known_args(arguments)
    if of_etcd := [*etcd_settings.about_flags(unknown)]:
        lines = "".join(f"\n  {each}" for each in of_etcd)
        reader.error(f"kvraft does not take etcd's flags; see {etcd_settings.GUIDE}{lines}")
    if unknown:
        meant = _closest(unknown[0].partition("=")[0], (each.flag for each in SETTINGS.values()))
        reader.error(f"unrecognized arguments: {' '.join(unknown)}{_did_you_mean(meant)}")
    for name, value in vars(found).items():
        if value in ("", [""]) and not SETTINGS[name].required:  # required flags are checked later
            raise ConfigError(f"{SETTINGS[name].flag}: the value is empty")
    return {name: value for name, value in vars(found).items() if value is not None}


def _closest(name: str, known: Iterable[str], likeness: float = 0.6) -> str | None:
    return next(iter(difflib.get_close_matches(name, list(known), n=1, cutoff=likeness)), None)


def _did_you_mean(meant: str | None, prefix: str = "") -> str:
    return f" (did you mean {prefix}{meant}?)" if meant else ""


def _plain(setting: Setting, value: Any, origin: str = "") -> Any:
    """Strip whitespace and quotes from a value, and validate paths. Errors name `origin`, or else
    the flag.
    """
    if isinstance(value, list) and setting.type is ADDRESSES:
        return [_plain(setting, item, origin) for item in value]
    if not isinstance(value, str):
        return value
    text, flag = AROUND.sub("", value), origin or setting.flag
    while quoted := QUOTED.fullmatch(text):
        text = AROUND.sub("", quoted["text"])
    if any(text.count(mark) == 1 for mark in {text[:1], text[-1:]} & {"'", '"'}):
        raise ConfigError(f"{flag}: unclosed quote in {value!r}")
    if setting.type.read is not None or not text:
        return text
    path = _path(text, flag)
    # Older releases used the value literally, without removing quotes or expanding `~`.
    old = Path(value, "identity")
    if setting.name == "data_dir" and path != str(Path(value)) and os.path.exists(old):  # noqa: PTH110
        raise ConfigError(
            f"{flag}: this version resolves {value} to {path}, but an older version stored this "
            f"node's data in {Path(value).absolute()}: move the data to the new path first"
        )
    return path


def _path(text: str, flag: str) -> str:
    """Return a path with `~` expanded, or raise ConfigError if the text is not a plain path."""
    if CONTENT.search(text):
        raise ConfigError(f"{flag}: the value looks like the content of a file; give its path")
    try:
        path = Path(text).expanduser()
    except RuntimeError as error:
        raise ConfigError(f"{flag}: {text}: {error}") from error
    try:
        path.absolute()
    except FileNotFoundError as error:
        raise ConfigError(
            f"{flag}: cannot resolve {text}, because the node's working directory no longer "
            "exists: give an absolute path"
        ) from error
    if not _is_there(path, flag):
        if VARIABLE.search(text):
            raise ConfigError(
                f"{flag}: variables are not expanded here; give the literal path, got {text}"
            )
        if NO_PATH.search(text) or (not path.is_absolute() and without_keys(text) != text):
            raise ConfigError(f"{flag}: expected only a path, got {text!r}")
    return str(path)


def _is_there(path: Path, flag: str) -> bool:
    """Return whether a path exists, or raise ConfigError if it cannot be accessed."""
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError, ValueError:
        return False
    except PermissionError as error:
        platforms.require_unix()
        above = (
            each
            for each in reversed(path.absolute().parents)
            if not os.access(each, os.X_OK, effective_ids=True)
        )
        closed = next(above, path.parent)
        raise ConfigError(
            f"{flag}: {path}: this node runs as user {os.geteuid()}, who cannot access {closed}: "
            "put the file where that user can read it"
        ) from error
    except OSError as error:
        raise ConfigError(f"{flag}: {path}: {error.strerror}") from error
    return True


def _parse_toml(path: Path) -> dict[str, Any]:
    try:
        settings = tomllib.loads(text := text_of(path))
        repr(settings)  # dotted keys and hexadecimal numbers exceed Python's limits only here
    except OSError as error:
        raise ConfigError(f"--config: cannot read {path}: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise ConfigError(f"--config: {path} is not UTF-8: save it as UTF-8") from error
    except tomllib.TOMLDecodeError as error:
        hint = _toml_hint(text, error)
        raise ConfigError(f"--config: {path} is not valid TOML: {error}{hint}") from error
    except RecursionError:
        raise ConfigError(f"--config: {path} has a value that is nested too deeply") from None
    except ValueError as error:  # Python limits the digits of an integer
        raise ConfigError(f"--config: {path} has a number with too many digits") from error
    return settings


def _read_toml(path: Path) -> dict[str, Any]:
    known, settings = SETTINGS.keys(), _parse_toml(path)
    for option, value in settings.items():
        if option not in known:
            hint = _did_you_mean(_closest(option.lower().removeprefix(PREFIX.lower()), known))
            if isinstance(value, dict) and known & set(value):
                hint = f": remove the line [{option}], and put its options above all tables"
            raise ConfigError(f"--config: {path} has an unknown option {option!r}{hint}")
        if SETTINGS[option].type.read is not parse_peers:
            if isinstance(value, dict if SETTINGS[option].type is ADDRESSES else dict | list):
                raise ConfigError(f"--config: {path}: {option} takes a single value, got {value!r}")
        elif isinstance(value, dict) and (strayed := known & set(value)):
            # TOML treats settings below a table header as entries of that table, here as peers.
            raise ConfigError(
                f"--config: {path} has settings inside the table [{option}]: move "
                f"{', '.join(sorted(strayed))} above the line [{option}]"
            )
    return settings


def _toml_hint(text: str, error: tomllib.TOMLDecodeError) -> str:
    """Return advice for a syntax error."""
    line = text.split("\n")[error.lineno - 1]
    wrong = line[error.colno - 1 :][:1]
    value = line.partition("=")[2].partition("#")[0].strip()
    if not (wrong.isprintable() or wrong.isascii()):
        name = f"U+{ord(wrong):04X} {unicodedata.name(wrong, '')}".strip()
        return f"; remove the invisible character there ({name}), or replace it by a plain space"
    if milliseconds_in(value) is not None:
        return f'; a time with a unit needs quotes: "{value}"'
    if "Invalid value" not in error.msg:
        return ""
    if value.lower() in ("true", "false", "yes", "no", "on", "off"):
        return "; write true or false, in lower case"
    return '; strings need straight quotes: "n1"'
