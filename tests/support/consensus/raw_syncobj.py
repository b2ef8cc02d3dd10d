"""A SyncObj as `SyncObjNode` builds it, on a recording transport."""

import pysyncobj.syncobj as library

from kvraft.consensus.log import pickles
from kvraft.consensus.log.journal import Journal
from kvraft.consensus.log.syncobj import SyncObjNode
from kvraft.consensus.settings import Timing


class Log:
    def __init__(self):
        self.sequence, self.recovered, self.preamble = 0, (), None
        self.bytes_appended = 0

    def append(self, kind, version, payload):
        self.sequence += 1
        return self.sequence


class Raw:
    """A SyncObj that records what it sends and applies."""

    def __init__(self, monkeypatch, peers="bc"):
        self.now = 10.0
        monkeypatch.setattr(library, "monotonicTime", self.clock)
        self.sent, self.applied, self.roles = [], [], []
        self.calls = []
        """The calls into which the adapter has translated the messages in `sent`."""
        self.journal = Journal(Log())
        self.core = SyncObjNode(
            "a",
            self.journal,
            Timing(),
            send_append=lambda *append: self.calls.append(append),
            request_votes=lambda: self.calls.append("request_votes"),
            on_entry=self.applied.append,
            on_role=lambda: self.roles.append(self.core.role),
        )
        self._translate, self.core._transport.send = self.core._transport.send, self.send
        for peer in peers:
            self.core.add(peer)

    def clock(self):
        self.now += 1e-6
        return self.now

    def send(self, node, message):
        self.sent.append((node.id, message))
        self._translate(node, message)

    def take(self, kind=None):
        sent, self.sent = self.sent, []
        return [(p, m) for p, m in sent if kind is None or m["type"] == kind]

    def deliver(self, peer, **message):
        self.core._transport.deliver(self.core._nodes[peer] if peer else None, message)

    def lead(self):
        self.core.connected("b")
        self.core.connected("c")
        self.core.campaign()
        self.core.elected(self.core.term)
        assert self.core.is_leader
        return self


def entries(*numbered):
    return [(pickles.wrap(b"%d" % index), index, term) for index, term in numbered]
