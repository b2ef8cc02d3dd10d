"""The types of settings. Each parser converts a value, or raises a ConfigError naming `option`."""

import re
from collections.abc import Callable, Mapping
from enum import StrEnum
from functools import partial
from typing import Any, NamedTuple

from kvraft.consensus.membership.names import NODE_NAME_RULE, is_node_name
from kvraft.consensus.settings import ELECTION_TIMEOUTS_MS
from kvraft.formats.cluster_name import RULE, abbreviated, is_name
from kvraft.formats.duration import UNITS_MS, duration_text, milliseconds_in
from kvraft.formats.pem import without_keys
from kvraft.formats.printable import printable
from kvraft.net.address import EVERY_ADDRESS, Address, read_address

HOST_NAME = re.compile(r"[\w.-]+")

YEAR_S = 365 * 86_400


class ConfigError(ValueError):
    """An invalid setting. The message is one line, with any private key redacted."""

    def __init__(self, text: str) -> None:
        super().__init__(printable(without_keys(text)))


def parse_address(text: object, *, option: str) -> Address:
    """Parse HOST:PORT, with an IPv6 host in brackets."""
    try:
        return read_address(str(text))
    except ValueError as error:
        raise ConfigError(f"{option}: {error}") from None


def _listener(value: object, *, option: str) -> Address:
    """Parse a listener's address, whose host may be `*`."""
    return parse_address(re.sub(r"^\*:", f"{EVERY_ADDRESS[0]}:", str(value)), option=option)


def parse_peers(given: object, *, option: str) -> dict[str, Address]:
    """Parse NAME=HOST:PORT items from a comma-separated string, a list or a TOML table."""
    if isinstance(given, Mapping):
        pairs = [(str(key).strip(), str(value)) for key, value in given.items()]
    else:
        texts = given if isinstance(given, list) else [str(given)]
        items = [item.strip() for text in texts for item in str(text).split(",")]
        pairs = []
        for item in items:
            name, equals, address = (part.strip() for part in item.partition("="))
            if not equals or not name:
                raise ConfigError(f"{option}: expected NAME=HOST:PORT, got {item!r}")
            pairs.append((name, address))
    result: dict[str, Address] = {}
    for name, address in pairs:
        parsed = parse_address(address, option=f"{option} {name}")
        if name in result:
            raise ConfigError(f"{option}: {name!r} is given twice")
        if parsed in result.values():
            raise ConfigError(f"{option}: {address} is given twice")
        result[name] = parsed
    return result


def _addresses(given: object, *, option: str) -> tuple[Address, ...]:
    """Parse HOST:PORT items from a comma-separated string or a list."""
    texts = given if isinstance(given, list) else [given]
    items = [item for text in texts for item in str(text).split(",")]
    return tuple(dict.fromkeys(parse_address(item, option=option) for item in items))


def _boolean(value: object, *, option: str) -> bool:
    word = value.lower() if isinstance(value, str) else value
    if word in (False, "false", "0", "no", "off", ""):
        return False
    if word in (True, "true", "1", "yes", "on"):
        return True
    raise ConfigError(f"{option}: expected true or false, got {value!r}")


def _node_name(value: object, *, option: str) -> str:
    if not is_node_name(name := str(value)):
        raise ConfigError(f"{option}: {NODE_NAME_RULE}, got {name!r}")
    return name


def _cluster_name(value: object, *, option: str) -> str:
    if not (name := str(value)):
        raise ConfigError(f"{option}: the value is empty; give a cluster name, or omit the setting")
    if not is_name(name):
        raise ConfigError(f"{option}: {RULE}; got {name!r}")
    return abbreviated(name)


def _host_names(value: object, *, option: str) -> list[str]:
    names = [name for each in str(value).split(",") if (name := each.strip())]
    for name in names:
        if not HOST_NAME.fullmatch(name):
            raise ConfigError(f"{option}: expected host names without port or scheme, got {name!r}")
    return names


def _mebibytes(value: object, *, option: str) -> int:
    text = str(value)
    if not (text.isascii() and text.isdigit()) or not 1 <= int(text) <= 1 << 20:
        raise ConfigError(f"{option}: expected 1 to {1 << 20} MiB, got {text!r}")
    return int(text)


def _duration(value: object, *, option: str, unit: str, allowed: range) -> int:
    """Parse a whole number of `unit`, which is "s" or "ms", or an equal time with units."""
    text = str(value)
    number = int(text) if text.isascii() and text.isdigit() else None
    if (milliseconds := milliseconds_in(text)) is not None:
        whole = int(milliseconds) // UNITS_MS[unit]
        number = whole if whole * UNITS_MS[unit] == milliseconds else None
    if number is None or number not in allowed:
        least, most = (duration_text(allowed[at] * UNITS_MS[unit]) for at in (0, -1))
        raise ConfigError(
            f"{option}: expected {allowed[0]} to {allowed[-1]} "
            f"{'seconds' if unit == 's' else 'milliseconds'} ({least} to {most}), got {text!r}"
        )
    return number


class ValueType(NamedTuple):
    """How the values of a setting are written and validated."""

    name: str
    read: Callable[..., Any] | None
    """The function that parses a value. None for paths, which are validated separately."""
    argument: Mapping[str, Any]
    """The options of `ArgumentParser.add_argument`."""
    reads_empty: bool = False
    """Whether an empty value is parsed. If False, an empty value leaves the setting unset."""


def one_of(choices: type[StrEnum]) -> ValueType:
    def read(value: object, *, option: str) -> StrEnum:
        try:
            return choices(str(value).lower())
        except ValueError:
            expected = ", ".join(choices)
            raise ConfigError(f"{option}: expected one of {expected}, got {value!r}") from None

    # An empty value is parsed, so that `false` in a TOML file does not select the default.
    return ValueType("choice", read, {"metavar": "|".join(choices)}, reads_empty=True)


NODE_NAME = ValueType("name", _node_name, {"metavar": "NAME"})
CLUSTER_NAME = ValueType("name", _cluster_name, {"metavar": "NAME"}, reads_empty=True)
HOST_NAMES = ValueType("host names", _host_names, {"metavar": "NAME,..."})
ADDRESS = ValueType("address", parse_address, {"metavar": "HOST:PORT"})
LISTENER = ADDRESS._replace(read=_listener)
ADDRESSES = ValueType("addresses", _addresses, {"metavar": "HOST:PORT,...", "action": "append"})
MEMBERS = ValueType("addresses by name", parse_peers, {"metavar": "NAME=H:P,..."})
ROUTES = MEMBERS._replace(argument={"metavar": "NAME=H:P", "action": "append"})
DIRECTORY = ValueType("directory", None, {"metavar": "DIR"})
FILE = ValueType("file", None, {"metavar": "FILE"})
TOML_FILE = FILE._replace(argument={"metavar": "FILE.toml"})
SWITCH = ValueType(
    "boolean", _boolean, {"action": "store_const", "const": "true"}, reads_empty=True
)
BOOLEAN = SWITCH._replace(argument={"metavar": "true|false", "nargs": "?", "const": "true"})
MEBIBYTES = ValueType("integer", _mebibytes, {"metavar": "N"}, reads_empty=True)


def _duration_in(unit: str, allowed: range) -> ValueType:
    read = partial(_duration, unit=unit, allowed=allowed)
    return ValueType("duration", read, {"metavar": "N"}, reads_empty=True)


MILLISECONDS = _duration_in("ms", range(100, 3_600_001))
ELECTION_TIMEOUT = _duration_in("ms", ELECTION_TIMEOUTS_MS)
SECONDS = _duration_in("s", range(1, YEAR_S + 1))
CLOCK_OFFSET = _duration_in("s", range(32 * YEAR_S + 1))
