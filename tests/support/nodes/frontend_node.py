"""A scripted node behind the libnghttp2 frontend, which checks at its end that nothing is left."""

import asyncio
import gc
import logging
import ssl
from contextlib import asynccontextmanager

import pytest
import trustme

from kvraft.api.common.limits import ServiceLimits
from kvraft.api.etcd.services import EtcdServices
from kvraft.api.services import Services
from kvraft.core.format.commands import Put
from kvraft.frontends.grpc.server import Nghttp2Server
from kvraft.frontends.http.server import HttpServer
from kvraft.net.tls import Certificates, TlsFiles
from kvraft.replica.limits import ReplicaLimits
from kvraft.scheduling.scheduler import BUDGET_S
from tests.harness.waiting import eventually, use_own_time
from tests.support.frameworks.scheduling import loop_scheduler
from tests.support.net.raw_http2 import RawClient
from tests.support.nodes.scripted_node import ScriptedNode

MEGABYTE = 1_000_000


def credentials(folder):
    """Return the certificates of a node, and the context of a client."""
    authority, context = trustme.CA(), ssl.create_default_context()
    files = TlsFiles(*(str(folder / f"{part}.pem") for part in ("ca", "cert", "key")))
    issued = authority.issue_cert("localhost")
    authority.cert_pem.write_to_path(files.ca)
    issued.private_key_pem.write_to_path(files.key)
    issued.cert_chain_pems[0].write_to_path(files.cert)
    authority.configure_trust(context)
    issued.configure_cert(context)
    return Certificates(files), context


class FrontendNode(logging.Handler):
    """Serves gRPC and HTTP on one port, and collects the errors of the log and the event loop."""

    def __init__(self, limits, tls, budget_s=BUDGET_S, policy=None):
        super().__init__(logging.ERROR)
        self.node = ScriptedNode(limits=ReplicaLimits(**policy or {}))
        self.node.scheduler = loop_scheduler(budget_s=budget_s)
        self.node.form()
        self.services = Services(self.node, limits=limits, etcd=EtcdServices)
        self.budget = self.services.buffers
        certificates, self._context = tls or (None, None)
        self.http = HttpServer(self.services, ())
        self.server = Nghttp2Server(
            self.services, "127.0.0.1:0", certificates, http=self.http.connection
        )
        self.connections = self.server._frontend._connections
        self.router = self.server._frontend._router
        self.clients, self.errors = [], []

    def emit(self, record):
        # gRPC's poller still talks to the closed loops of earlier tests (grpc#25364).
        if "PollerCompletionQueue" not in (text := self.format(record)):
            self.errors.append(text)

    async def connect(self, start=None):
        self.clients.append(await RawClient.connect(self.server.address, self._context, start))
        return self.clients[-1]

    def put(self, key, value=bytes(MEGABYTE)):
        return self.node.apply(Put(key, value))

    def held(self):
        """Return the counts that are not zero."""
        counts = {
            "connections": len(self.connections) + self.server.listener.connections,
            "streams": self.router.open_streams,
            "tasks": len(self.router.tasks),
            "unary calls": self.services.unary_calls.count,
            "streaming calls": self.services._streams.count,
            "pipelines": len(self.services.pipelines.open),
            "pipelined calls": self.services.pipelines.unanswered,
            "watches": len(self.node.watches),
            "bytes": self.budget.used,
            "holders": len(self.budget._holders),
        }
        return {name: count for name, count in counts.items() if count}

    async def disconnect_all(self):
        """Disconnect the clients, and check that the node has released everything."""
        while self.clients:
            self.clients.pop().abort()
        try:
            await eventually(lambda: not self.held())
        finally:
            assert not self.errors, self.errors
            assert not self.held(), self.held()


@asynccontextmanager
async def serving(tls=None, budget_s=BUDGET_S, policy=None, **limits):
    use_own_time()
    served = FrontendNode(ServiceLimits(**limits), tls, budget_s, policy)
    logging.getLogger().addHandler(served)
    await served.server.start()
    try:
        yield served
        await served.disconnect_all()
    finally:
        for client in served.clients:
            client.abort()
        await served.server.stop(0)
        await served.http.stop(0)
        await asyncio.sleep(0)  # the transports close their sockets
        gc.collect(1)  # reports the exceptions that nobody has retrieved
        logging.getLogger().removeHandler(served)
    assert not served.errors, served.errors


@pytest.fixture(scope="session")
def certificates(tmp_path_factory):
    return credentials(tmp_path_factory.mktemp("tls"))


@pytest.fixture(params=["plain", "tls"])
def tls(request, certificates):
    """Runs a test once without and once with TLS."""
    return certificates if request.param == "tls" else None
