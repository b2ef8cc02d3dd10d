"""Sends a register's `cas` as any of the equivalent conditional writes.

The argument's optional field `form` names the call and the attribute that it compares, as in
`["update", "version"]`. The history records all forms alike, so that one model checks them:

- The call `delete` is a `cas` to the value null.
- A comparison of the version is recorded as a comparison of that version's revision. The two are
  equivalent only on a key that is never deleted, so `delete` also compares the creation revision.
"""

from collections.abc import Mapping
from typing import Any

from kvraft_client import (
    AsyncClient,
    CasResult,
    Condition,
    ConditionFailed,
    Entry,
    PutResult,
    TxnResult,
    Unavailable,
    Unmet,
    UpdateResult,
    actions,
    conditions,
    operations,
)

Result = CasResult | Entry | UpdateResult | TxnResult | Unmet | int
"""The result of a conditional write. A delete returns the number of deleted keys."""


class ConditionalWrites:
    """Performs the conditional writes of one client."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._seen: dict[bytes, Entry] = {}

    def saw(self, result: Result | None) -> None:
        """Remember a result's entry, so that no read delays a comparison of its version."""
        entry = entry_of(result)
        if entry is not None and entry.version:  # HTTP's key URLs report no version
            self._seen[entry.key] = entry

    async def write(self, key: str, argument: Mapping[str, Any], timeout_s: float) -> Result:
        """Send the `cas` with this argument, in the form that the argument names."""
        expect = argument["expect"]
        call, attribute = argument.get("form", ("cas", None))
        if attribute == "version":
            entry = await self._entry_at(key, expect["mod_revision"], timeout_s)
            expect = {"version": entry.version}
            if call == "delete":
                expect["create_revision"] = entry.create_revision
        try:
            result = await self._send(call, key, argument["value"], expect, timeout_s)
        except ConditionFailed as failed:
            result = failed.unmet
        self.saw(result)
        return result

    async def _entry_at(self, key: str, revision: int, timeout_s: float) -> Entry:
        entry = self._seen.get(key.encode())
        if entry is None or entry.mod_revision != revision:
            entry = await self._client.get(key, revision=revision, timeout=timeout_s)
        if entry is None:
            raise Unavailable(f"{key} has no version at revision {revision}")
        return entry

    async def _send(
        self, call: str, key: str, value: str, expect: Mapping[str, Any], timeout_s: float
    ) -> Result:
        client = self._client
        if call == "cas":
            return await client.try_cas(
                key,
                value,
                expect_absent=expect.get("absent", False),
                expect_value=expect.get("value"),
                expect_version=expect.get("version"),
                expect_revision=expect.get("mod_revision"),
                timeout=timeout_s,
            )
        when = _condition(key, expect)
        match call:
            case "put":
                return await client.put(key, value, when=when, timeout=timeout_s)
            case "update":
                return await client.update(key, actions.set(value), when=when, timeout=timeout_s)
            case "delete":
                return await client.delete(key, when=when, timeout=timeout_s)
            case "txn":
                then = [operations.put(key, value)]
                return await client.txn(when=when, then=then, timeout=timeout_s)
        raise ValueError(f"unknown form of a conditional write: {call!r}")


def _condition(key: str, expect: Mapping[str, Any]) -> Condition:
    match expect:
        case {"value": str(value)}:
            return conditions.value(key) == value
        case {"mod_revision": int(revision)}:
            return conditions.mod_revision(key) == revision
        case {"version": int(version), "create_revision": int(created)}:
            is_same_key = conditions.create_revision(key) == created
            return (conditions.version(key) == version) & is_same_key
        case {"version": int(version)}:
            return conditions.version(key) == version
    return ~conditions.exists(key)


def entry_of(result: Result | None) -> Entry | None:
    """Return the key's entry after a conditional write, if the result shows one."""
    match result:
        case Entry():
            return result
        case CasResult() | UpdateResult():
            return result.entry
        case Unmet(entries=[entry]) | TxnResult(unmet=Unmet(entries=[entry])):
            return entry
        case TxnResult(results=[PutResult() as put]):
            return put.entry
    return None
