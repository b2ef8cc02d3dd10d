"""The request context: what a frontend knows about a request apart from its message."""

from typing import NamedTuple

from kvraft.api.errors import CallError
from kvraft.api.limits import ServiceLimits
from kvraft.core.commands import Outcome, Reason


class RequestContext(NamedTuple):
    """Caller, cluster and deadline of one request. Frontends get it from `Gateway.context`."""

    caller: str
    """The client's address, as its frontend writes it."""
    cluster: str | None
    """The name of the cluster that the client expects, which is this node's; None: any."""
    received_at: float
    """When the request arrived, by the node's clock."""
    timeout: float | None
    """Seconds from then until the client's deadline; None: it has none."""

    def deadline(self, limits: ServiceLimits) -> float:
        """Return the time by which the node must answer, so that the answer arrives in time.

        Raises a CallError (NOT_APPLIED) if the request arrived after the client's deadline.
        """
        allowed = limits.deadline_ms / 1000
        if self.timeout is not None:
            left = self.timeout * (1 - limits.wire_rounding_part)
            allowed = min(left, limits.deadline_max_ms / 1000)
        if allowed <= 0:
            text = "the deadline had passed when the call arrived"
            raise CallError(Reason.DEADLINE, Outcome.NOT_APPLIED, text)
        early = min(limits.answer_early_ms / 1000, allowed * limits.answer_early_part)
        return self.received_at + allowed - early

    def remaining(self, now: float) -> float | None:
        """Return the seconds from `now` until the client's deadline; None: it has none."""
        return None if self.timeout is None else self.timeout - (now - self.received_at)
