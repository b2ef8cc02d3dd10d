"""Converts the events of watches and of the history."""

from dataclasses import fields
from typing import Literal

from kvraft.v1 import watch_pb2
from kvraft_client._results.events import Event
from kvraft_client._results.keys import Entry
from kvraft_client._wire.access_messages import time_from
from kvraft_client._wire.responses import entry_from

_CAUSES: dict[int, Literal["request", "expired", "revoked", "fenced"]] = {
    watch_pb2.CAUSE_EXPIRED: "expired",
    watch_pb2.CAUSE_REVOKED: "revoked",
    watch_pb2.CAUSE_FENCED: "fenced",
}


_set_type, _set_event_key, _set_entry, _set_previous, _set_cause, _set_time, _set_user = (
    getattr(Event, each.name).__set__ for each in fields(Event)
)
"""The setters of the slots of `Event`, which are faster than its constructor."""


def event_from(message: watch_pb2.Event, cluster_id: int, entry: Entry | None = None) -> Event:
    """Convert an event. `entry` is its new entry, if that is already converted."""
    event, entry = object.__new__(Event), entry or entry_from(message.entry, cluster_id)
    previous = entry_from(message.previous, cluster_id) if message.HasField("previous") else None
    _set_type(event, "delete" if message.type == watch_pb2.EVENT_TYPE_DELETE else "put")
    _set_event_key(event, entry.key)
    _set_entry(event, entry)
    _set_previous(event, previous)
    _set_cause(event, _CAUSES.get(message.cause, "request"))
    _set_time(event, time_from(message.time_ms))
    _set_user(event, message.user or None)
    return event


def past_events_from(page: watch_pb2.HistoryResponse) -> list[Event]:
    """Convert a page of the history. Consecutive changes of a key share their common entry."""
    cluster_id, events, replaced = page.header.cluster_id, list[Event](), None
    for message in page.events:
        if replaced is not None:
            written = message.entry
            if written.mod_revision != replaced.mod_revision or written.key != replaced.key:
                replaced = None
        events.append(event := event_from(message, cluster_id, replaced))
        replaced = event.previous
    return events
