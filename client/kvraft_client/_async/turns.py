"""Requests and releases turns on hot keys. `_policy.turns` makes the decisions."""

from contextlib import suppress
from functools import partial

from kvraft.v1 import lock_pb2
from kvraft_client._async.acquiring import LockAcquirer, LockOptions, PendingReleases
from kvraft_client._async.caller import Caller
from kvraft_client._async.leases import LeaseKeeper
from kvraft_client._async.losses import LossEvent
from kvraft_client._policy.lines import Lines
from kvraft_client._policy.turns import TURN_S, HotKeys, turn_patience_s
from kvraft_client._wire.rpc import RELEASE
from kvraft_client.errors import KvraftError, LockTimeout, LockWithdrawn, is_outage
lazy from kvraft_client._async.commit_lock import RESPONSE_S
lazy from kvraft_client._async.lock_wait import LockWait


class TurnTaker:
    """The hot keys of one client, and its requests for turns on them."""

    def __init__(self, caller: Caller, keeper: LeaseKeeper, releases: PendingReleases) -> None:
        self._caller, self._keeper, self._releases = caller, keeper, releases
        self.hot, self.lines = HotKeys(), Lines()
        self.attempt_s = 0.0
        """The duration of the function and the write in this client's latest turn or conflict."""
        self.function_s = 0.0
        """The function's part of `attempt_s`."""

    async def take(
        self, key: bytes, reads: tuple[bytes, ...], wait_s: float, left_s: float, wait: LockWait
    ) -> TurnRequest:
        """Wait for the turn on a key, for `wait_s` of the `left_s` seconds that the call has left.
        The returned request shows whether the client has the turn, whose grant carries `reads`.
        """
        options = LockOptions(
            names=(key,),
            mode=lock_pb2.LOCK_MODE_TURN,
            capacity=0,
            ttl_s=TURN_S,
            lease=None,
            wait_s=wait_s,
            max_hold_ms=None,
            patience_s=min(RESPONSE_S, turn_patience_s(left_s - wait_s, self.attempt_s)),
            owner=b"",
            cancel_on_loss=False,
            raise_on_loss=False,
            has_own_wait=True,
            reads=reads,
        )
        caller = self._caller.for_current_thread()
        request = TurnRequest(caller, self._keeper, self._releases, options, wait, lost=LossEvent())
        try:
            await request.run()
        except KvraftError as error:
            with self._caller.lock:
                if isinstance(error, LockTimeout):
                    self.hot.waited(key, caller.now(), has_missed=True)
                elif not (isinstance(error, LockWithdrawn) or is_outage(error)):
                    self.hot.refused(caller.now())
        else:
            with self._caller.lock:
                self.hot.waited(key, caller.now(), has_missed=False)
        finally:
            request.end()
        return request

    def release(self, request_key: bytes) -> None:
        """End a turn in the background."""
        _release_later(self._caller, self._keeper, request_key)


class TurnRequest(LockAcquirer):
    """The request for a turn. A turn has no lease to renew, and no grant to confirm."""

    def _new_request(self) -> lock_pb2.AcquireRequest:
        names, mode, reads = self._options.names, self._options.mode, self._options.reads
        return lock_pb2.AcquireRequest(key=self.key, names=names, mode=mode, reads=reads)

    def _adopt_lease(self, lease_id: int) -> bool:  # noqa: ARG002 - overrides
        return True

    async def _is_grant_valid(self) -> bool:
        return True

    async def release(self) -> None:
        """Do nothing, because the client asks again only after the store has ended its request."""

    def cancel(self) -> None:
        _release_later(self._caller, self._keeper, self.key)


def _release_later(caller: Caller, keeper: LeaseKeeper, request_key: bytes) -> None:
    """Failures are ignored, because the store ends the turn within a second of its grant."""

    async def send(request: lock_pb2.ReleaseRequest) -> None:
        with suppress(KvraftError):
            await caller.call(RELEASE, request, timeout=TURN_S)

    with suppress(KvraftError):
        keeper.cleanup.later(partial(send, lock_pb2.ReleaseRequest(key=request_key, of_turn=True)))
