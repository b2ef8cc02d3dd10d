"""The outbox, which defers the socket writes of the peer transport."""

from kvraft.consensus.transport.plane import Outbox


def test_nested_work_is_flushed_when_the_outermost_work_ends():
    """On a fast disk, the engine learns of an fsync in the middle of its own work."""
    outbox, steps = Outbox(), []

    def outer(_):
        outbox.corked(outbox.add, lambda: steps.append("flush"))
        steps.append("outer")

    outbox.corked(outer, None)

    assert steps == ["outer", "flush"]
