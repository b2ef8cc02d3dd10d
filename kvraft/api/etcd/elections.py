"""etcd's Election service. Each candidate writes a key, and the candidate with the oldest key is
the leader.
"""

from typing import Final

from kvraft.api.common.context import RequestContext
from kvraft.api.etcd.headers import Headers
from kvraft.api.etcd.queues import Queues, if_created, oldest_key, prefix_of, recipe_error
from kvraft.api.etcd.watch_events import fill_key_value
from kvraft.api.execution.calls import Send
from kvraft.etcd import election_pb2, kv_pb2
from kvraft.etcd.election_pb2 import LeaderRequest, LeaderResponse
from kvraft.replica.streams.topics import Change, Kind, WatchSpec

NOT_LEADER: Final = "election: not leader"


class ElectionService:
    def __init__(self, queues: Queues, headers: Headers) -> None:
        self._queues, self._headers = queues, headers

    async def Campaign(
        self, request: election_pb2.CampaignRequest, context: RequestContext
    ) -> election_pb2.CampaignResponse:
        """Wait until the caller is the leader. Unlike in etcd, the call fails if the caller's key
        has been deleted by then.
        """
        name = request.name
        winner, won = await self._queues.wait_until_first(
            context, name, request.lease, request.value
        )
        if won is None:
            raise recipe_error(NOT_LEADER)
        leader = election_pb2.LeaderKey(
            name=name, key=winner.key, rev=winner.created, lease=winner.lease_id
        )
        return election_pb2.CampaignResponse(header=winner.header, leader=leader)

    async def Proclaim(
        self, request: election_pb2.ProclaimRequest, context: RequestContext
    ) -> election_pb2.ProclaimResponse:
        """Change the leader's value."""
        txn, leader = _if_leading(request), request.leader
        put = kv_pb2.PutRequest(
            key=leader.key, value=request.value, lease=leader.lease, ignore_lease=not leader.lease
        )
        txn.success.add(request_put=put)
        response = await self._queues.call("KV/Txn", txn, context)
        if not response.succeeded:
            raise recipe_error(NOT_LEADER)
        return election_pb2.ProclaimResponse(header=response.header)

    async def Resign(
        self, request: election_pb2.ResignRequest, context: RequestContext
    ) -> election_pb2.ResignResponse:
        """Give up leadership. It is no error if the caller has already lost it."""
        txn = _if_leading(request)
        txn.success.add(request_delete_range={"key": request.leader.key})
        response = await self._queues.call("KV/Txn", txn, context)
        return election_pb2.ResignResponse(header=response.header)

    async def Leader(self, request: LeaderRequest, context: RequestContext) -> LeaderResponse:
        found = await self._queues.call("KV/Range", oldest_key(request.name), context)
        if not found.kvs:
            raise recipe_error("election: no leader")
        return LeaderResponse(header=found.header, kv=found.kvs[0])

    async def Observe(
        self, request: LeaderRequest, context: RequestContext, send: Send[LeaderResponse]
    ) -> None:
        """Send the leader's key whenever the leader or its value changes."""
        sent = LeaderResponse()

        async def on_change(change: Change) -> bool:
            key, record, _, _ = change.event
            if sent.kv.key not in (b"", key):
                return False  # another contender
            if record is None:
                return True
            sent.Clear()
            fill_key_value(sent.kv, key, record)
            self._headers.fill(sent.header, change.revision)
            await send(sent)
            return False

        while True:
            found = await self._queues.call("KV/Range", oldest_key(request.name), context)
            if not found.kvs:  # the next key to be written is the next leader
                sent.Clear()
                spec = WatchSpec(Kind.PREFIX, prefix_of(request.name))
            else:
                spec = WatchSpec(Kind.KEY, found.kvs[0].key)
                if found.kvs[0] != sent.kv:
                    sent = LeaderResponse(header=found.header, kv=found.kvs[0])
                    await send(sent)
            await self._queues.follow(context, [spec], found.header.revision, on_change)


def _if_leading(
    request: election_pb2.ProclaimRequest | election_pb2.ResignRequest,
) -> kv_pb2.TxnRequest:
    if not request.HasField("leader"):
        raise recipe_error('"leader" field must be provided')
    return if_created(request.leader.key, request.leader.rev)
