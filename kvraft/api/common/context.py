"""The request context: caller, credential, expected cluster and deadline of a request."""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kvraft.api.common.errors import CallError
from kvraft.api.common.limits import ServiceLimits
from kvraft.api.common.requirements import ADMIN
from kvraft.core.format.commands import Outcome, Reason
from kvraft.replica.access.credentials import ABSENT as ABSENT  # noqa: PLC0414 - for the frontends
from kvraft.replica.access.credentials import Credential as Credential  # noqa: PLC0414
from kvraft.replica.access.credentials import Requirement

FENCE_KEY: Final = "kvraft-fence"
"""The metadata key for fencing tokens. A method that does not declare the key rejects it."""


class RequestContext(NamedTuple):
    """The caller and the deadline of one request. Frontends create it with `Gateway.context`."""

    caller: str
    """The client's network address, in the format of the frontend."""
    cluster: str | None
    """The cluster name sent by the client, already verified; None if the client sent no name."""
    received_at: float
    """Arrival time of the request, on the node's monotonic clock."""
    timeout: float | None
    """Seconds from the request's arrival to the client's deadline; None without a deadline."""
    metadata: Sequence[tuple[str, str]] = ()
    """The client's metadata with the keys that the method has declared, in the order received."""
    credential: Credential = ABSENT
    """The client's token, or else its certificate. The gateway validates it for each operation."""
    method: str = ""
    """The name of the method for the list of refusals, such as "KVService/Put"."""
    requirement: Requirement = ADMIN
    """The permission that the call's reads need unless they specify their own; see
    `kvraft.api.common.requirements`.
    """
    on_queued: Callable[[], None] | None = None
    """Called when etcd's `Lock` or `Campaign` has to wait for another contender."""

    def deadline(self, limits: ServiceLimits) -> float:
        """Return the time by which the node must respond, shortly before the client's deadline.

        Raises CallError (NOT_APPLIED) if the request arrived after the client's deadline.
        """
        allowed = limits.deadline_ms / 1000
        if self.timeout is not None:
            left = self.timeout * (1 - limits.wire_rounding_part)
            allowed = min(left, limits.deadline_max_ms / 1000)
        if allowed <= 0:
            text = "the request's deadline had already passed when the request arrived"
            raise CallError(Reason.DEADLINE, Outcome.NOT_APPLIED, text)
        early = min(limits.answer_early_ms / 1000, allowed * limits.answer_early_part)
        return self.received_at + allowed - early

    def remaining(self, now: float) -> float | None:
        """Return the seconds from `now` to the client's deadline, or None without a deadline."""
        return None if self.timeout is None else self.timeout - (now - self.received_at)
