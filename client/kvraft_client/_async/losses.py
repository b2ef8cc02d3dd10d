"""Whether a program has learned of the loss of its lock or lease, and the error if it has not."""

from typing import Any

from kvraft_client._arguments.conversions import as_switch
from kvraft_client._backends import aio as backend
from kvraft_client._backends.runtime import reports_losses
from kvraft_client.errors import ProtectionLost


class LossEvent(backend.Event):
    """The event `lost` of a lock or lease. Finding it set counts as having seen the loss."""

    _is_known = False

    @property
    def is_known(self) -> bool:
        """Whether the program has seen the loss in any way, or has ended the hold on purpose."""
        return self._is_known or not reports_losses()

    @is_known.setter
    def is_known(self, is_known: bool) -> None:
        self._is_known = is_known

    def is_set(self) -> bool:
        if is_set := super().is_set():
            self.is_known = True
        return is_set

    def peek(self) -> bool:
        """Return whether the event is set, for the client's own use."""
        return super().is_set()

    def __bool__(self) -> bool:
        return self.is_set()

    async def wait(self, *limit: Any, **named: Any) -> Any:
        if is_set := await super().wait(*limit, **named):
            self.is_known = True
        return is_set


def as_raise_on_loss(given: bool | None) -> bool | None:  # noqa: FBT001 - checks that argument
    """Validate the argument `raise_on_loss`."""
    return None if given is None else as_switch("raise_on_loss", given)


def protection_lost(what: str, why: str, advice: str) -> ProtectionLost:
    """Create the error for a block whose loss the program has not seen."""
    return ProtectionLost(
        f"{what} was lost inside its `with` block: {why}. The block has run to its end, and its "
        f"writes may have been applied, so check its results instead of repeating it. {advice}"
    )
