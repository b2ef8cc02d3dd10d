"""The migration journal: keys in the target that record what earlier migrations wrote there.

Every transaction that copies keys also updates the journal, so the journal stays accurate even if
the command is killed. A target key is an unchanged copy if its modification revision is the
revision of one of these transactions.
"""

import json
from bisect import bisect_right
from collections.abc import Sequence
from hashlib import sha256
from typing import Any, NamedTuple

from kvraft.etcd import kv_pb2, migration_pb2
from kvraft.formats.printable import printable
from kvraft.migration.connection import PERMISSION_DENIED, Connection, CopyFailed, Rejected
from kvraft.migration.reading import Entry, Source, paged, range_of
from kvraft.migration.revision_map import RevisionMap

JOURNALS = b"kvraft/migration/"
"""The key prefix of all migration journals. Keys under this prefix are never copied."""
OPERATIONS = 127
"""Maximum keys per transaction. The journal's key brings the total to etcd's limit of 128."""
RUNS = 4_000
"""Maximum number of revision ranges that the journal stores, so that it fits into one request
together with the largest value. Keys in older, dropped ranges count as changed by another client.
"""
_KEYS, _ACCOUNTS = b"/keys", b"/accounts"

Run = tuple[int, int]
"""A range of consecutive revisions, as (first, last)."""


class Record(NamedTuple):
    """The journal's record of the earlier migrations of one key prefix."""

    source: int
    """The source revision that the most recent migration copied."""
    verified: int
    runs: list[Run]

    def has_written(self, entry: Entry) -> bool:
        after = bisect_right(self.runs, entry.mod_revision, key=lambda run: run[0])
        return after > 0 and entry.mod_revision <= self.runs[after - 1][1]


class Journal:
    """The record of the migrations from one source cluster.

    Each migrated prefix has two journal keys: one for the copied keys, and one for roles and users.
    """

    def __init__(
        self, source: Source, target: Connection, metadata: Sequence[tuple[str, str]]
    ) -> None:
        """`metadata` is sent with every write."""
        self._source, self._target, self._metadata = source, target, metadata
        self._of_source = JOURNALS + b"%x/" % (source.connection.cluster_id or 0)
        self._name = self._of_source + sha256(source.prefix).hexdigest()[:16].encode()
        self.is_allowed = True
        """False if the user lacks access to the journal's keys. Writes are then not recorded."""
        self.verified = 0
        """The source revision of the most recent migration that passed verification, or 0."""
        self.accounts: list[Any] = []
        self.other_accounts: list[Any] = []
        """The roles and users that were copied by migrations of other key prefixes."""
        self.revisions = RevisionMap()
        self._runs: list[Run] = []
        self.records = [Record(0, 0, self._runs)]
        """The record for the prefix being migrated, followed by the records for other prefixes."""
        self._revision = 0
        """The revision of the journal's key, or 0."""
        try:
            for entry in paged(target.range, range_of(self._of_source)):
                self._load(entry)
        except Rejected as error:
            self._give_up(error)

    @property
    def exists(self) -> bool:
        return bool(self._runs)

    def has_written(self, entry: Entry) -> bool:
        """Return whether a target key was written by a migration and has not changed since."""
        return any(each.has_written(entry) for each in self.records)

    def forget(self, record: Record) -> None:
        """Discard a record, so that the keys it covers count as written by another client."""
        record.runs.clear()
        if record.runs is self._runs:
            self.start_again()

    def start_again(self) -> None:
        self.verified, self.revisions = 0, RevisionMap()

    def write(self, request: kv_pb2.TxnRequest) -> bool:
        """Apply a transaction and record it in the journal. Return False if its comparisons fail.

        The comparisons also fail if an earlier attempt was applied but its response was lost.
        """
        if self.is_allowed:
            try:
                return self._write_recorded(request)
            except Rejected as error:
                self._give_up(error)
        return self._target.txn(request, self._metadata).succeeded

    def import_keys(self, request: migration_pb2.ImportKeysRequest, end: int) -> bool:
        """Apply and record a request, whose newest key has the source revision `end`.

        Return False if a key or the journal has changed since it was read.
        """
        span = max(end - self.revisions.end, 0)
        value, last = self._value(span), request.base + max(span, 1)
        if self.is_allowed:
            own = request.keys.add(key=self._name + _KEYS, value=value)
            own.create_revision, own.mod_revision, own.seen_revision = last, last, self._revision
        try:
            response = self._target.import_keys(request, self._metadata)
        except Rejected as error:
            if not self.is_allowed:
                raise
            self._give_up(error)
            del request.keys[-1]
            return self.import_keys(request, end)
        revisions = self.revisions
        if response.succeeded:
            self._add(response.header.revision, span)
        elif self.is_allowed and self._reload() == value:  # an earlier attempt was applied
            self.revisions = revisions  # the journal's key may lack the later segments
        else:
            return False
        if span:
            revisions.extend(end, self._revision)
        return True

    def write_accounts(self, accounts: list[Any]) -> None:
        if accounts != self.accounts and self.is_allowed:
            request = kv_pb2.TxnRequest()
            put = request.success.add().request_put
            put.key, put.value = self._name + _ACCOUNTS, _encoded({"accounts": accounts})
            try:
                self._target.txn(request, self._metadata)
            except Rejected as error:
                self._give_up(error)
        self.accounts = accounts

    def mark_verified(self) -> None:
        if self.exists and self.verified != self._source.revision:
            self.verified = self._source.revision
            self.write(kv_pb2.TxnRequest())

    def delete(self) -> None:
        request, keys = kv_pb2.TxnRequest(), range_of(self._of_source)
        delete = request.success.add().request_delete_range
        delete.key, delete.range_end = keys.key, keys.range_end
        self._target.txn(request, self._metadata)

    def _write_recorded(self, given: kv_pb2.TxnRequest) -> bool:
        key = self._name + _KEYS
        while True:
            request = kv_pb2.TxnRequest(compare=given.compare, success=given.success)
            request.compare.add(key=key, target=kv_pb2.Compare.MOD, mod_revision=self._revision)
            put = request.success.add().request_put
            put.key, put.value = key, self._value()
            response = self._target.txn(request, self._metadata)
            if response.succeeded:
                self._add(response.header.revision)
                return True
            if self._reload() is None:
                return False

    def _reload(self) -> bytes | None:
        """Load the journal's key again. Return its value, or None if the key has not changed.

        It changes if an earlier attempt was applied, or the last write of a killed run came late.
        """
        found = next(paged(self._target.range, kv_pb2.RangeRequest(key=self._name + _KEYS)), None)
        if (found.mod_revision if found else 0) == self._revision:
            return None
        self._revision = 0
        self._runs.clear()
        if found is None:
            return b""
        self._load(found)
        return found.value

    def _value(self, span: int = 0) -> bytes:
        """Encode the journal's value.

        The revision of the transaction that writes this value is left out, because readers get it
        from the modification revision of the journal's key. `span` is the number of source
        revisions that the same write adds to `revisions`.
        """
        numbers, before = [], 0
        for first, last in self._runs[-RUNS:]:
            numbers += [first - before, last - first]
            before = last
        fields = {"source": self._source.revision, "verified": self.verified, "runs": numbers}
        encoded = self.revisions.encoded()
        return _encoded(fields | {"map": encoded, "span": [self.revisions.end, span]})

    def _load(self, entry: Entry) -> None:
        is_own = entry.key.startswith(self._name)
        try:
            fields = json.loads(entry.value)
            if entry.key.endswith(_ACCOUNTS):
                (self.accounts if is_own else self.other_accounts).extend(fields["accounts"])
                return
            runs = _decoded_runs(fields["runs"])
            source, verified = int(fields["source"]), int(fields["verified"])
            revisions = RevisionMap(fields.get("map"))
            mapped, span = map(int, fields.get("span", (0, 0)))
        except (ValueError, KeyError, TypeError) as error:
            raise CopyFailed(
                f"the key {printable(entry.key)} in {self._target.name} is not a journal of an "
                "earlier run: delete it"
            ) from error
        if is_own:
            self._revision = entry.mod_revision
        if source > self._source.revision:
            return  # the source was restored or created again, and has kept its cluster ID
        if is_own:
            self.verified, self._runs[:] = verified, runs
            self.records[0] = Record(source, verified, self._runs)
            self._add(entry.mod_revision, span)
            if span and mapped == revisions.end:
                revisions.extend(mapped + span, entry.mod_revision)
            self.revisions = revisions
        else:
            runs.append((entry.mod_revision + 1 - max(span, 1), entry.mod_revision))
            self.records.append(Record(source, verified, runs))

    def _add(self, revision: int, span: int = 0) -> None:
        first = revision + 1 - max(span, 1)
        follows = self._runs and self._runs[-1][1] == first - 1
        self._runs.append((self._runs.pop()[0] if follows else first, revision))
        self._revision = revision

    def _give_up(self, error: Rejected) -> None:
        if error.text != PERMISSION_DENIED:
            raise error
        self.is_allowed = False


def _encoded(fields: dict[str, Any]) -> bytes:
    return json.dumps(fields, separators=(",", ":")).encode()


def _decoded_runs(numbers: list[int]) -> list[Run]:
    runs, last = [], 0
    for gap, length in zip(numbers[::2], numbers[1::2], strict=True):
        runs.append((last + gap, last + gap + length))
        last += gap + length
    return runs
