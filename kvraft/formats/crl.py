"""Parses certificate revocation lists (RFC 5280, 5), and the certificate fields that they name."""

from datetime import datetime
from typing import Final, NamedTuple

from kvraft.formats import der, pem

_VERSION = _LIST_EXTENSIONS = 0xA0
_CERTIFICATE_EXTENSIONS, _KEY_ID = 0xA3, 0x80
_SUBJECT_KEY: Final = bytes.fromhex("551d0e")
_AUTHORITY_KEY: Final = bytes.fromhex("551d23")
_DISTRIBUTION_POINT: Final = bytes.fromhex("551d1c")
_DELTA_OR_INDIRECT: Final = (bytes.fromhex("551d1b"), bytes.fromhex("551d1d"))
_ENCODINGS: Final = {0x14: "latin-1", 0x1C: "utf-32-be", 0x1E: "utf-16-be"}
"""The encoding of each string type that is not a subset of UTF-8, by its tag."""


class CrlError(ValueError):
    """A revocation list is unusable. The message gives the reason, but not the file name."""


class Entity(NamedTuple):
    """An issuer or a subject."""

    name: str
    """The name without its string types, case and order, which tools such as cfssl change."""
    key_id: bytes
    """The key identifier, or nothing if it is not given."""

    def matches(self, other: Entity) -> bool:
        return self.name == other.name and len({self.key_id, other.key_id} - {b""}) < 2


class CertificateId(NamedTuple):
    serial: int
    issuer: Entity
    subject: Entity


class RevocationList(NamedTuple):
    issuer: Entity
    issued: datetime
    next_update: datetime | None
    serials: frozenset[int]
    encoded: bytes


def certificate_id(encoded: bytes) -> CertificateId:
    """Parse a DER certificate. Raises ValueError if it is malformed."""
    fields = [it for it in der.elements(der.content(der.content(encoded))) if it[0] != _VERSION]
    (_, serial), _, (_, issuer), _, (_, subject), *rest = fields
    listed = der.content(dict(rest).get(_CERTIFICATE_EXTENSIONS, b""))
    extensions = {name: value for name, _, value in der.extensions(listed)}
    own = Entity(_name(subject), der.content(extensions.get(_SUBJECT_KEY, b"")))
    return CertificateId(int.from_bytes(serial), _issuer(issuer, extensions), own)


def revocation_lists(data: bytes) -> list[RevocationList]:
    """Parse a file with one or more lists in DER or in PEM format. Raises PemError or CrlError."""
    is_der = data.startswith(bytes([der.SEQUENCE])) and b"-----BEGIN " not in data  # the tag is "0"
    blocks = der.concatenated(data) if is_der else pem.decoded(pem.revocation_lists(data))
    try:
        return [_list(each) for each in blocks]
    except CrlError:
        raise
    except ValueError as error:
        raise CrlError("a revocation list is malformed or incomplete") from error


def _list(encoded: bytes) -> RevocationList:
    ((_, signed),) = der.elements(encoded)
    (_, body), _algorithm, _signature = der.elements(signed)
    _, (_, issuer), issued, *rest = (it for it in der.elements(body) if it[0] != der.INTEGER)
    next_update, serials, extensions = None, set(), {}
    for tag, field in rest:
        if tag == der.SEQUENCE:
            serials |= {_serial(entry) for _, entry in der.elements(field)}
        elif tag == _LIST_EXTENSIONS:
            extensions = _supported_extensions(der.content(field))
        else:
            next_update = der.time_of(tag, field)
    return RevocationList(
        _issuer(issuer, extensions), der.time_of(*issued), next_update, frozenset(serials), encoded
    )


def _serial(entry: bytes) -> int:
    (_, serial), _date, *optional = der.elements(entry)
    for _, extensions in optional:
        _supported_extensions(extensions)
    return int.from_bytes(serial)


def _supported_extensions(data: bytes) -> dict[bytes, bytes]:
    """Return extensions by identifier. Raises CrlError if one changes the meaning of the list."""
    found = {}
    for name, is_critical, value in der.extensions(data):
        if name in _DELTA_OR_INDIRECT or (is_critical and name != _DISTRIBUTION_POINT):
            raise CrlError(
                "delta lists, indirect lists and unknown critical extensions are not supported; "
                "use the complete list of each CA"
            )
        found[name] = value
    return found


def _issuer(name: bytes, extensions: dict[bytes, bytes]) -> Entity:
    fields = dict(der.elements(der.content(extensions.get(_AUTHORITY_KEY, b""))))
    return Entity(_name(name), fields.get(_KEY_ID, b""))


def _name(data: bytes) -> str:
    attributes = []
    for _, group in der.elements(data):
        for _, attribute in der.elements(group):
            (_, kind), (tag, value) = der.elements(attribute)
            text = value.decode(_ENCODINGS.get(tag, "utf-8"), errors="backslashreplace")
            attributes.append(" ".join((kind.hex(), *text.casefold().split())))
    return "\n".join(sorted(attributes))
