"""Parses key exports of Consul, etcd and kvraft, from their command lines or HTTP APIs.

One prefix of a backup counts as an export too.
"""

import binascii
import json
import re
from base64 import b64decode
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

from kvraft.core.format.limits import RequestLimits
from kvraft.formats import etcd_snapshot
from kvraft.formats.printable import printable
from kvraft.formats.text_file import is_backup, is_compressed, is_etcd_snapshot, opened
lazy from kvraft.datadir.backup_keys import keys_in_backup
lazy from kvraft.storage.errors import StorageError

FORMS = "`consul kv export`, `etcdctl get --prefix P -w json` and `kvraft list -o json`"
_BLANKS = re.compile(r"[\s\x00]*")
_LISTS = ("kvs", "entries", "keys")
"""The field that lists the keys in etcd's output, kvraft's CLI output and kvraft's HTTP API."""
_LIMITS = RequestLimits()
_LEASES = ("lease", "lease_id", "leaseid", "session")
"""Fields that attach a key to a lease or a Consul session."""
_UNSET = (None, 0, "0", "")
"""Values that mean "unset". Protobuf's JSON writes 64-bit integers as strings."""
_SHOWN = 60
"""Maximum number of characters that an error quotes from the file."""


class ExportError(ValueError):
    """The file cannot be imported. The message is a single line."""


class _Form(Enum):
    """The encoding of an entry's key and value."""

    CONSUL = auto()
    """The key is text; the value is base64 or null."""
    ETCD = auto()
    """Key and value are base64, and omitted if empty. kvraft's protobuf JSON uses this form too."""
    KVRAFT = auto()
    """Key and value are text, or base64 in `key_base64` and `value_base64`."""


class _Entry(NamedTuple):
    key: bytes
    may_lack_value: bool
    """True if an etcd export has no value for this key: it is either empty or was not exported."""


@dataclass
class Export:
    """The keys of an exported file, and the losses that an import of it would cause."""

    values: dict[bytes, bytes] = field(default_factory=dict)
    leased: set[bytes] = field(default_factory=set)
    """The keys that had a lease. `values` lacks them, because they would never expire."""
    flagged: set[bytes] = field(default_factory=set)
    """The keys in `values` that had Consul's flags."""
    is_partial: bool = False
    """Whether the export was truncated, for example by a limit on the number of keys."""
    valueless: set[bytes] = field(default_factory=set)
    """Keys that appear to have been exported without values, by `etcdctl get --keys-only`."""
    is_incomplete: bool = False
    """Whether the file is a backup of a node that had never caught up."""
    is_closed: bool = False
    """Whether the file is a backup of a store with access control on."""


def read(path: Path, prefix: bytes | None = None) -> Export:
    """Parse an exported file, or the keys with `prefix` in a backup. Raises ExportError."""
    with opened(path) as file:
        if is_backup(file):
            return _read_backup(file.buffer, prefix)
        if is_etcd_snapshot(file):
            raise ExportError(f"the file {etcd_snapshot.UNREADABLE}; {etcd_snapshot.ADVICE}")
        if is_compressed(file):
            raise ExportError(
                "the file is compressed: unpack it first, as with `gunzip -c FILE | ...`"
            )
        if prefix is not None:
            raise ExportError("the file is not a backup: --prefix needs a backup or --from-etcd")
        try:
            text = file.read()
        except UnicodeDecodeError as error:
            raise ExportError("the file is not UTF-8: convert it to UTF-8") from error
    if _BLANKS.fullmatch(text):
        raise ExportError("the file is empty: check whether the export failed")
    return _read_json(text)


def _read_json(text: str) -> Export:
    export = Export()
    listings = [_add_all(export, document) for document in _documents(text)]
    whole_file = [entry for listing in listings for entry in listing]
    # If all values in the file, or in one of its JSON documents, are empty, assume an export with
    # --keys-only. A document with a single key is not enough evidence by itself.
    for listing in (whole_file, *(each for each in listings if len(each) > 1)):
        if all(entry.may_lack_value for entry in listing):
            export.valueless.update(entry.key for entry in listing)
    if export.valueless <= export.leased:  # etcd's locks have no values, and are not loaded
        export.valueless.clear()
    for key in export.leased:
        export.values.pop(key, None)
        export.flagged.discard(key)
    return export


def _read_backup(file: BinaryIO, prefix: bytes | None) -> Export:
    if prefix is None:
        raise ExportError(
            "the file is a backup: choose its keys with --prefix P, or start nodes with --restore "
            "to restore all of it"
        )
    try:
        entries, is_incomplete, is_closed = keys_in_backup(file, prefix)
    except StorageError as error:
        raise ExportError(str(error)) from error
    values = {each.key: each.value for each in entries if not each.lease_id}
    for key, value in values.items():
        _check_size(key, value)
    leased = {each.key for each in entries if each.lease_id}
    return Export(values, leased, is_incomplete=is_incomplete, is_closed=is_closed)


def _documents(text: str) -> Iterator[Any]:
    """Yield each JSON document in a text, which may contain several in a row."""
    decoder, at = json.JSONDecoder(), 0
    while (at := _BLANKS.match(text, at).end()) < len(text):  # type: ignore[union-attr]
        try:
            document, at = decoder.raw_decode(text, at)
        except (ValueError, RecursionError) as error:
            if text[at] not in "[{":
                found = _quoted(text[at : at + 2 * _SHOWN])
                raise ExportError(f"{found} is not JSON: {_ways()}") from error
            raise ExportError(f"the JSON is invalid or truncated: {error}") from error
        yield document


def _add_all(export: Export, document: Any) -> Sequence[_Entry]:
    """Add the keys of one JSON document to the export, and return the document's entries."""
    within = None
    entries = document
    if isinstance(document, dict):
        within = next((name for name in _LISTS if isinstance(document.get(name), list)), None)
        if within is None and set(document) <= {"header", "count"} and document:
            if document.get("count") not in _UNSET:
                raise ExportError(
                    "the export has only a count of keys, not the keys themselves: export from "
                    "etcd again without count_only"
                )
            entries = []  # etcd omits the list if no key matched
        else:
            entries = [document] if within is None else document[within]
        export.is_partial |= any(document.get(name) for name in ("more", "next", "folders"))
    if not isinstance(entries, list):
        raise ExportError(f"{_quoted(json.dumps(document))} is not a list of keys: {_ways()}")
    return [_add(export, entry, within) for entry in entries]


def _add(export: Export, entry: Any, within: str | None) -> _Entry:
    if isinstance(entry, str):
        raise ExportError(f"the file lists keys without values, like {_quoted(entry)}: {_ways()}")
    form = _form_of(entry, within)
    fields = {name.lower(): value for name, value in entry.items()}
    if form is _Form.KVRAFT:
        key, value = _part(fields, "key"), _part(fields, "value")
    else:
        given = fields.get("key")
        key = _text("a key", given) if form is _Form.CONSUL else _decoded("a key", given)
        value = _decoded(f"the value of {printable(key)}", fields.get("value") or "")
    if not key:
        raise ExportError("the file has an entry whose key is empty or missing")
    if value is None or fields.get("value_omitted") or fields.get("valueomitted"):
        raise ExportError(f"{printable(key)} has no value in the file: export the keys with values")
    if any(fields.get(name) not in _UNSET for name in _LEASES):
        export.leased.add(key)
    else:
        _check_size(key, value)
        if export.values.setdefault(key, value) != value:
            raise ExportError(f"{printable(key)} appears twice, with different values")
        if fields.get("flags") not in _UNSET:
            export.flagged.add(key)
    return _Entry(key, may_lack_value=form is _Form.ETCD and not value)


def _form_of(entry: Any, within: str | None) -> _Form:
    """Return an entry's encoding, if the name of its list or one of its fields proves it.

    The key and value prove nothing, because text such as `seat/14C` is also valid base64.
    """
    names = entry.keys() if isinstance(entry, dict) else set()
    if not {"key", "Key", "key_base64"} & names:
        raise ExportError(f"{_quoted(json.dumps(entry))} is not a key-value entry: {_ways()}")
    if {"flags", "Flags"} & names:
        return _Form.CONSUL
    # Only protobuf's JSON has names in camel case, or revisions in quotes.
    if within == "kvs" or "modRevision" in names or isinstance(entry.get("mod_revision"), str):
        return _Form.ETCD
    if within is not None or {"lease_id", "key_base64", "value_base64"} & names:
        return _Form.KVRAFT
    raise ExportError(
        f"the encoding of {_quoted(json.dumps(entry))} is unknown, because such entries can hold "
        "text or base64: give the whole export of etcd or kvraft instead of its entries, or add "
        '`"flags": 0` to each entry of Consul'
    )


def _part(fields: dict[str, Any], name: str) -> bytes | None:
    if f"{name}_base64" in fields:
        return _decoded(f"a {name}", fields[f"{name}_base64"])
    return _text(f"a {name}", fields[name]) if name in fields else None


def _text(what: str, given: Any) -> bytes:
    if not isinstance(given, str):
        raise ExportError(f"{what} is not a string: {_quoted(json.dumps(given))}")
    try:
        return given.encode()
    except UnicodeEncodeError as error:
        raise ExportError(f"{what} is not valid Unicode: {given!a}") from error


def _decoded(what: str, given: Any) -> bytes:
    try:
        return b64decode(b"".join(_text(what, given).split()), validate=True)
    except binascii.Error as error:
        raise ExportError(f"{what} is not valid base64: {_quoted(given)}") from error


def _check_size(key: bytes, value: bytes) -> None:
    """Reject oversized keys and values before any key is loaded."""
    for what, size, most in (
        (f"the key {_quoted(printable(key))}", len(key), _LIMITS.key_bytes),
        (f"the value of {printable(key)!r}", len(value), _LIMITS.value_bytes),
    ):
        if size > most:
            raise ExportError(
                f"{what} is too large: it has {size} bytes; the limit is {most} bytes"
            )


def _quoted(text: str) -> str:
    return repr(text if len(text) <= _SHOWN else f"{text[:_SHOWN]}...")


def _ways() -> str:
    return f"import reads the output of {FORMS}"
