"""Idempotent calls with keys and arguments of many types.

As a script, this module prints the hashes that the installed client stores for them. Release 1.0.0
wrote `tests/data/client/hashes_*.jsonl` in this way, so the module keeps the syntax of Python 3.11.
"""

import array
import json
import re
from collections import ChainMap, Counter, OrderedDict, UserDict, UserList, defaultdict, deque
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag, IntEnum, IntFlag, StrEnum
from fractions import Fraction
from functools import partial
from http import HTTPMethod, HTTPStatus
from ipaddress import ip_address, ip_interface, ip_network
from pathlib import Path, PurePosixPath, PureWindowsPath
from time import gmtime
from types import MappingProxyType, SimpleNamespace
from typing import NamedTuple
from urllib.parse import urlparse, urlsplit
from uuid import UUID
from zoneinfo import ZoneInfo

from pydantic import BaseModel, IPvAnyAddress, SecretStr

from kvraft_client import Client, InvalidRequest
from kvraft_client.idempotency import idempotent
from kvraft_client.testing import MemoryStore

Color = Enum("Color", ["RED", "GREEN"])
Level = IntEnum("Level", ["LOW", "HIGH"])
Size = StrEnum("Size", ["SMALL"])
Right = Flag("Right", ["READ", "WRITE"])
Bits = IntFlag("Bits", ["A", "B"])
NOON = datetime(2026, 10, 25, 12, 30, 1, 500, UTC)
MAPPED = ip_address("::ffff:192.0.2.1")


class Point(NamedTuple):
    x: object
    y: object = 2


@dataclass(frozen=True)
class Line:
    item: object
    note: str = field(default="", compare=False)


@dataclass(slots=True)
class Slotted:
    item: object


class Order(BaseModel):
    id: UUID
    price: Decimal
    sizes: set[int]
    at: datetime


class Login(BaseModel):
    password: SecretStr


class Visit(BaseModel):
    address: IPvAnyAddress


class Holder:
    """An object whose text says nothing about its state."""

    def __init__(self, item):
        self.item = item

    def __str__(self):
        return "holder"


VALUES = {
    "text": "naïve/100% \U0001f600",
    "bytes": b"\xff\x00a",
    "bytearray": bytearray(b"ab"),
    "numbers": (True, -7, 2**70, 0.1, 1e22, -0.0),
    "complex": 1 - 2j,
    "Decimal": Decimal("19.990"),
    "Fraction": Fraction(1, 3),
    "UUID": UUID(int=2**100),
    "date": date(2026, 1, 31),
    "datetime": NOON,
    "datetime in a zone": NOON.astimezone(ZoneInfo("Europe/Berlin")).replace(fold=1),
    "time": time(1, 2, tzinfo=timezone(timedelta(hours=-3))),
    "timedelta": timedelta(-1, 2, 3),
    "timezone": timezone(timedelta(hours=2), "EET"),
    "ZoneInfo": ZoneInfo("Europe/Berlin"),
    "struct_time": gmtime(0),
    "Path": Path("/a//b/./c.txt"),
    "PurePosixPath": PurePosixPath("a/../b"),
    "PureWindowsPath": PureWindowsPath("C:/a/b"),
    "IPv4": ip_address("192.0.2.1"),
    "IPv6": ip_address("2001:db8::1%eth0"),
    "network": ip_network("2001:db8::/32"),
    "mapped address": MAPPED,
    "mapped network": ip_network("::ffff:192.0.2.0/120"),
    "mapped interface": ip_interface("::ffff:192.0.2.1/120"),
    "text of a mapped address": "::ffff:192.0.2.1",
    "mapped address and its text": (MAPPED, "::ffff:192.0.2.1"),
    "Enum": Color.RED,
    "IntEnum": Level.HIGH,
    "StrEnum": Size.SMALL,
    "Flag": Right.READ | Right.WRITE,
    "empty Flag": Right(0),
    "IntFlag": Bits.A | 8,
    "HTTPStatus": HTTPStatus(422),
    "HTTPMethod": HTTPMethod.GET,
    "list": [1, [None, "a"]],
    "dict": {"b": 1, "a": {2: 3}},
    "set": {3, 1, 2},
    "frozenset": frozenset({1.5}),
    "deque": deque([1, 2], 5),
    "range": range(1, 9, 2),
    "slice": slice(1, None),
    "array": array.array("i", [1, 2]),
    "OrderedDict": OrderedDict(b=1, a=OrderedDict(c=2)),
    "empty OrderedDict": OrderedDict(),
    "defaultdict": defaultdict(None, a=1),
    "Counter": Counter("aab"),
    "ChainMap": ChainMap({"a": 1}),
    "UserDict": UserDict(a=1),
    "UserList": UserList([1]),
    "mappingproxy": MappingProxyType({"a": 1}),
    "SimpleNamespace": SimpleNamespace(b=1, a=2),
    "pattern": re.compile("a+", re.IGNORECASE),
    "urlsplit": urlsplit("https://example.com/a?b"),
    "urlparse": urlparse("https://example.com/a?b"),
    "exception": ValueError("bad"),
    "class": Decimal,
    "function": len,
    "partial": partial(max, 1),
    "named tuple": Point(1),
    "dataclass": Line(Decimal("1.50"), "note"),
    "dataclass with slots": Slotted(1),
    "model": Order(id=UUID(int=1), price="9.90", sizes={1, 2}, at=NOON),
    "model with a secret": Login(password="x"),
    "model with a mapped address": Visit(address=MAPPED),
}
PREFIX = "kvraft/once/"
FIELDS = "request", "fingerprint", "arguments"


def call_with(value, endpoints):
    """Use a value in each way that the client accepts, and return the names of the runs."""
    ran = []
    calls = {
        "key": (value, None),
        "tuple": ((1, value), None),
        "dataclass": (Line(value), None),
        "object": (Holder(value), None),
        "argument": (1, [value, {1}]),
    }
    for name, arguments in calls.items():

        @idempotent(name, key="key", endpoints=endpoints)
        def function(key, argument, name=name):
            ran.append(name)

        with suppress(TypeError, InvalidRequest):
            function(*arguments)
    return ran


def take_hashes(kv):
    """Delete the run records, and return the hashes of each."""
    records = {each.key: json.loads(each.value) for each in kv.list(PREFIX)}
    kv.delete_prefix(PREFIX)
    return {
        key.decode(errors="surrogateescape").removeprefix(PREFIX): [
            record.get(each, "") for each in FIELDS
        ]
        for key, record in records.items()
    }


if __name__ == "__main__":
    with MemoryStore() as store, Client(store.endpoints) as client:
        for label, given in VALUES.items():
            call_with(given, store.endpoints)
            print(json.dumps([label, take_hashes(client)]))  # noqa: T201
