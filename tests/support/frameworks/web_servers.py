"""Real web servers that run `served_shop`, and a client that cuts its connection anywhere."""

import os
import signal
import socket
import struct
import subprocess
import sys
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from hashlib import sha256
from http.client import HTTPResponse
from pathlib import Path

from tests.harness.waiting import until
from tests.support.frameworks.served_shop import receipt

TIMEOUT_S = 120
"""The limit for any one wait. It includes the start of a server on a busy machine."""
GUNICORN = "gunicorn --bind fd://{fd} --timeout 0 served_shop:{app}() --worker-class"
COMMANDS = {
    "uvicorn": "uvicorn --fd {fd} --lifespan off --factory served_shop:{app}",
    "uvicorn-wsgi": "uvicorn --fd {fd} --interface wsgi --factory served_shop:{app}",
    "gunicorn-sync": f"{GUNICORN} sync --workers 2 --preload",
    "gunicorn-gthread": f"{GUNICORN} gthread --threads 4",
    "gunicorn-uvicorn": f"{GUNICORN} uvicorn.workers.UvicornWorker",
    # This worker cancels a request once its client has been gone for the grace period.
    "gunicorn-asgi": f"{GUNICORN} asgi --asgi-lifespan off --asgi-disconnect-grace-period 0",
    "uwsgi": "uwsgi --http-socket fd://{fd} --master --processes 2 --enable-threads --need-app "
    "--socket-timeout 120 --virtualenv {prefix} --module served_shop:{app}()",
}
WITHOUT_CHUNKED_REQUESTS = {"uwsgi", "uvicorn-wsgi"}
"""These servers do not tell a WSGI application where a chunked body ends."""


@dataclass(frozen=True)
class Reply:
    """A response without the headers that a server adds by itself."""

    status: int
    headers: list[tuple[str, str]]
    body: bytes
    is_replayed: bool


@dataclass
class Purchase:
    """A request to the shop, and the log of the handlers that have received it."""

    folder: Path
    key: str
    kind: str
    body: bytes
    chunk_size: int | None = None

    def wire(self, *headers):
        """Return the request as a client sends it."""
        lines = [f"POST /{self.kind} HTTP/1.1", "Host: shop", "Connection: close", *headers]
        lines += [f"Idempotency-Key: {self.key}", "X-Api-Key: ann", f"X-Order: {self.key}"]
        if (size := self.chunk_size) is None:
            lines.append(f"Content-Length: {len(self.body)}")
            content = self.body
        else:
            lines.append("Transfer-Encoding: chunked")
            chunks = [self.body[at : at + size] for at in range(0, len(self.body), size)]
            content = b"".join(b"%x\r\n%b\r\n" % (len(each), each) for each in [*chunks, b""])
        return "\r\n".join([*lines, "", ""]).encode() + content

    def log(self):
        """Return the lines that handlers have logged."""
        path = self.folder / self.key
        return path.read_text().splitlines() if path.exists() else []

    def resume(self):
        """Let a paused handler continue."""
        (self.folder / f"{self.key}.resume").touch()

    def check(self, reply):
        """Assert that one handler saw the whole body and completed, and this is its response."""
        nonce = dict(reply.headers).get("x-nonce")
        events = [line for line in self.log() if line != "paused"]
        assert events == [f"started {sha256(self.body).hexdigest()} {nonce}", "completed"]
        assert (reply.status, reply.body) == (201, b"".join(receipt(self.body, nonce)))


class Server:
    """The address of a running server."""

    def __init__(self, address):
        self._address = address

    def connect(self, data):
        """Send some bytes on a new connection, and return it."""
        connection = socket.create_connection(self._address, TIMEOUT_S)
        with suppress(ConnectionError):  # a server may refuse a request before it has read all
            connection.sendall(data)
        return connection

    def send(self, purchase):
        """Send a whole request, and return the reply."""
        with self.connect(purchase.wire()) as connection:
            return read_reply(connection)

    def repeat(self, purchase):
        """Send a request until the reply no longer asks to try again."""
        replies = []

        def is_final():
            replies.append(self.send(purchase))
            return replies[-1].status not in (409, 503)

        until(is_final, TIMEOUT_S)
        return replies[-1]


def read_reply(connection):
    """Read a whole response."""
    own = {"date", "server", "connection", "transfer-encoding", "idempotent-replayed"}
    with closing(HTTPResponse(connection)) as response:
        response.begin()
        headers = [(name.lower(), value) for name, value in response.getheaders()]
        is_replayed = ("idempotent-replayed", "true") in headers
        headers = [each for each in headers if each[0] not in own]
        return Reply(response.status, headers, response.read(), is_replayed)


def reset_on_close(connection):
    """Make closing send a TCP reset, as a proxy or a killed client may."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def hang_up(connection):
    """Stop sending, and wait until the server has closed its side too."""
    with suppress(OSError):  # the server may have reset the connection already
        connection.shutdown(socket.SHUT_WR)
    with suppress(ConnectionError):
        while connection.recv(1 << 16):
            pass


@contextmanager
def serving(server, app, folder, endpoints):
    """Run an application of `served_shop` under a server, whose output is the test's."""
    paths = filter(None, [os.environ.get("PYTHONPATH"), str(Path(__file__).parent)])
    variables = {
        "PYTHONPATH": os.pathsep.join(paths),
        "SHOP_FOLDER": str(folder),
        "KVRAFT_ENDPOINTS": endpoints,
        "HOME": str(folder),  # for gunicorn's control socket
        "XDG_RUNTIME_DIR": str(folder),
    }
    with socket.create_server(("127.0.0.1", 0)) as listener:
        values = {"fd": listener.fileno(), "app": app, "prefix": sys.prefix}
        program, *words = (each.format(**values) for each in COMMANDS[server].split())
        process = subprocess.Popen(
            [Path(sys.executable).with_name(program), *words],
            cwd=folder,
            env={**os.environ, **variables},
            stdin=subprocess.DEVNULL,
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
        address = listener.getsockname()
    try:
        yield Server(address)
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
