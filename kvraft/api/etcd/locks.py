"""etcd's Lock service. Its locks are keys, and are unrelated to the locks of kvraft's own API."""

from kvraft.api.common.context import RequestContext
from kvraft.api.etcd.queues import Queues, recipe_error
from kvraft.etcd import kv_pb2, lock_pb2


class LockService:
    def __init__(self, queues: Queues) -> None:
        self._queues = queues

    async def Lock(
        self, request: lock_pb2.LockRequest, context: RequestContext
    ) -> lock_pb2.LockResponse:
        """Wait for a lock, and return the key that exists for as long as the caller holds it."""
        holder, header = await self._queues.wait_until_first(context, request.name, request.lease)
        if header is None:
            raise recipe_error("mutex: session is expired")
        return lock_pb2.LockResponse(header=header, key=holder.key)

    async def Unlock(
        self, request: lock_pb2.UnlockRequest, context: RequestContext
    ) -> lock_pb2.UnlockResponse:
        delete = kv_pb2.DeleteRangeRequest(key=request.key)
        deleted = await self._queues.call("KV/DeleteRange", delete, context)
        return lock_pb2.UnlockResponse(header=deleted.header)
