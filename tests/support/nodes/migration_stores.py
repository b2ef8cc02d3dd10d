"""Stores in memory, which play both kvraft and etcd in the tests of imports and exports."""

import asyncio
import threading
from contextlib import ExitStack, contextmanager
from itertools import count, groupby
from operator import attrgetter

from kvraft.api.etcd.services import EtcdServices
from kvraft.api.services import Services
from kvraft.etcd import kv_pb2
from kvraft.etcd.permission_pb2 import Permission
from kvraft.frontends.grpc.server import Nghttp2Server
from kvraft.migration.access import Access
from kvraft.migration.connection import Connection
from kvraft.migration.journal import JOURNALS
from kvraft.migration.reading import range_of
from kvraft.node.in_memory import MemoryNode
from kvraft_client import Client
from tests.harness.waiting import until
from tests.support.nodes.cheap_passwords import use_cheap_passwords

PATIENT = ("--timeout", "120")
READS = ("Range", "TimeToLive", "Leases", "Get", "List", "Status", "Authenticate")


class Store:
    def __init__(self, node, address, stack):
        self.node, self.address, self._stack = node, address, stack
        self.client = stack.enter_context(Client(address, timeout=60))
        self._connect(None)

    def _connect(self, token):
        access = Access("the store", [self.address], token=token)
        self.api = self._stack.enter_context(Connection(access, 60))

    def _change(self, **operation):
        return self.api.txn(kv_pb2.TxnRequest(success=[operation]), ())

    def put(self, values, lease=0):
        for key, value in values.items():
            self._change(request_put={"key": key, "value": value, "lease": lease})

    def delete(self, key):
        self._change(request_delete_range={"key": key})

    def grant(self, lease_id, ttl_s=600):
        self.api.grant(lease_id, ttl_s)

    def revoke(self, lease_id):
        self.client.leases.revoke(lease_id)

    def lease(self, lease_id):
        return self.api.lease(lease_id)

    def compact(self):
        self.api.compact(self.node.store.revision)

    def entries(self):
        """Return all keys but the journal."""
        found = self.api.range(range_of(b"")).kvs
        return [each for each in found if not each.key.startswith(JOURNALS)]

    def join(self, lock, *lease_ids):
        """Queue for a lock as etcd's clients do."""
        for lease_id in lease_ids:
            self.grant(lease_id)
            self.put({b"%s/%x" % (lock, lease_id): b""}, lease_id)

    def queue(self, lock):
        waiting = [each for each in self.entries() if each.key.startswith(lock + b"/")]
        assert len({each.create_revision for each in waiting}) == len(waiting)
        return [each.lease for each in sorted(waiting, key=lambda each: each.create_revision)]

    def is_compacted(self, revision):
        return revision < self.node.store.history.floor

    def add_role(self, name, prefix, kind=Permission.READWRITE):
        self.api.auth("RoleAdd", name=name)
        permission = Permission(permType=kind, key=prefix, range_end=range_of(prefix).range_end)
        self.api.auth("RoleGrantPermission", name=name, perm=permission)

    def add_user(self, name, *roles):
        self.api.auth("UserAdd", name=name)
        for role in roles:
            self.api.auth("UserGrantRole", user=name, role=role)

    def rights(self):
        """Return each user's grants as text."""
        roles = {role.name: role.grants for role in self.client.access.roles()}
        return {
            user.name: {str(it) for role in user.roles for it in roles.get(role, [role])}
            for user in self.client.access.users()
        }

    def close(self, admin="root"):
        """Switch access control on. The store's own calls then use the token that is returned."""
        self.client.access.add_user(admin, roles="root")
        token = self.client.access.create_token(admin).secret
        self.client = self._stack.enter_context(Client(self.address, token=token, timeout=60))
        self.client.access.set_mode("on")
        self._connect(token)
        return token

    def values(self):
        return {each.key: each.value for each in self.entries()}


@contextmanager
def running_store():
    async def serve():
        node = MemoryNode()
        server = Nghttp2Server(Services(node, etcd=EtcdServices), "127.0.0.1:0")
        use_cheap_passwords(server.services)
        await server.start()
        started.append((node, server.address))
        await is_over.wait()
        await server.stop(0)
        node.environment.stop()

    started, is_over, loop = [], asyncio.Event(), asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_until_complete, args=(serve(),))
    thread.start()
    try:
        node, address = until(lambda: started)[0]
        with ExitStack() as stack:
            yield Store(node, address, stack)
    finally:
        loop.call_soon_threadsafe(is_over.set)
        thread.join()
        loop.close()


def ranks(entries, field):
    """Return the keys in the order of a revision field, with one list for each tie."""
    groups = groupby(sorted(entries, key=attrgetter(field, "key")), attrgetter(field))
    return [[each.key for each in tied] for _, tied in groups]


def visible(entries):
    """Return everything about some keys that an import must keep."""
    fields = {
        it.key: (it.value, it.lease, it.version, it.create_revision == it.mod_revision)
        for it in entries
    }
    return fields, ranks(entries, "create_revision"), ranks(entries, "mod_revision")


def _writes(name, request):
    if name == "KV/Txn":
        return not all(each.HasField("request_range") for each in request.success)
    return not name.endswith(READS)


class Killed(SystemExit):
    """Ends a command at once, because no handler of the command catches it."""


@contextmanager
def killed_after(monkeypatch, writes):
    """In the block, a command ends directly after a number of writes through etcd's API."""
    unary, numbers = Connection._unary, count(1)

    def counted(connection, name, request, *given):
        response = unary(connection, name, request, *given)
        if _writes(name, request) and next(numbers) == writes:
            raise Killed(137)
        return response

    with monkeypatch.context() as patch:
        patch.setattr(Connection, "_unary", counted)
        yield


def refusal(target, run, *words) -> str:
    """Check that an import and its dry run are refused and change nothing. Return the message."""
    store = target.node.store
    before = (store.revision, target.rights(), target.api.lease_ids())
    planned, refused = run(*words, "--dry-run"), run(*words)
    assert (planned.exit_code, refused.exit_code) == (2, 2), refused.output
    assert (store.revision, target.rights(), target.api.lease_ids()) == before
    return refused.stderr
