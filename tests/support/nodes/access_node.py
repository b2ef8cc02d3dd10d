"""Fixtures: an in-memory node behind a gRPC port, with access control off or on."""

import asyncio
from contextlib import ExitStack

import pytest

from kvraft.frontends.grpc.server import Nghttp2Server
from kvraft_client import Client, shared
from kvraft_client._config.credential import CLEARTEXT_VARIABLE, VARIABLES
from kvraft_client.testing import MemoryStore
from tests.harness.waiting import be_patient
from tests.support.nodes.cheap_passwords import use_cheap_passwords

TIMEOUT_S = 60.0


class AccessNode:
    """A node with an administrator, whose client is `admin`."""

    def __init__(self, stack):
        self._stack = stack
        self.store = stack.enter_context(MemoryStore())
        self.services = self.store._node.services
        use_cheap_passwords(self.services)
        self._loop = self.store._run(asyncio.get_running_loop)
        server = self.store._run(lambda: Nghttp2Server(self.services, "127.0.0.1:0"))
        self._await(server.start())
        stack.callback(lambda: self._await(server.stop(0)))
        stack.callback(shared.close)
        self.endpoint = server.address
        with Client(self.store.endpoints, timeout=TIMEOUT_S) as kv:
            kv.access.add_user("root", roles="admin")
            self.admin_token = kv.access.create_token("root").secret
        self.admin = self.client(token=self.admin_token)

    def _await(self, work):
        asyncio.run_coroutine_threadsafe(work, self._loop).result(TIMEOUT_S)

    def client(self, **options):
        return self._stack.enter_context(Client(self.endpoint, timeout=TIMEOUT_S, **options))

    def user(self, name, *grants):
        """Create a user with a role of the same name, and return a new token of that user."""
        self.admin.access.set_role(name, grants)
        self.admin.access.add_user(name, roles=name)
        return self.admin.access.create_token(name).secret

    def refusals(self):
        return self.admin.access.refusals().refusals


@pytest.fixture
def open_node(monkeypatch):
    for name in (*VARIABLES.values(), CLEARTEXT_VARIABLE):
        monkeypatch.delenv(name, raising=False)
    be_patient(monkeypatch)
    with ExitStack() as stack:
        node = AccessNode(stack)
        monkeypatch.setenv("KVRAFT_ENDPOINTS", node.endpoint)
        yield node


@pytest.fixture
def closed_node(open_node):
    open_node.admin.access.set_mode("on")
    return open_node
