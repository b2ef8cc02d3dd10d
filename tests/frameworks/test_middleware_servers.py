"""The idempotency middleware under real web servers, with connections that break anywhere."""

from dataclasses import replace
from random import Random

import pytest

from kvraft_client import Client
from tests.harness.cluster import Cluster
from tests.harness.waiting import until
from tests.support.frameworks.served_shop import PARTS
from tests.support.frameworks.web_servers import (
    TIMEOUT_S,
    WITHOUT_CHUNKED_REQUESTS,
    Purchase,
    hang_up,
    reset_on_close,
    serving,
)

pytestmark = pytest.mark.tier("release")

SEEDS = 100
KINDS = "whole", "stream", "file"
COMBINATIONS = [
    *(
        (server, app)
        for server in ("uvicorn", "gunicorn-uvicorn", "gunicorn-asgi")
        for app in ("fastapi_asgi", "django_asgi")
    ),
    *(
        (server, app)
        for server in ("gunicorn-sync", "gunicorn-gthread", "uwsgi", "uvicorn-wsgi")
        for app in ("flask_wsgi", "django_wsgi")
    ),
]


@pytest.fixture(scope="module")
def endpoints(tmp_path_factory):
    """A real cluster of one node."""
    with Cluster(tmp_path_factory.mktemp("cluster"), 1) as cluster:
        yield cluster.start().endpoints


def random_purchase(chance, folder, key, *, may_be_chunked):
    body = chance.randbytes(chance.choice([1, 21, 5_000, 200_000]))
    is_chunked = may_be_chunked and chance.random() < 0.5
    chunk_size = max(1, len(body) // chance.randint(1, 7)) if is_chunked else None
    return Purchase(folder, key, chance.choice(KINDS), body, chunk_size)


def cut_request(server, purchase, chance):
    """Send a part of the request: the cut is anywhere, in the body, or in its last bytes."""
    wire = purchase.wire()
    first = chance.choice([1, wire.index(b"\r\n\r\n"), len(wire) - 8])
    # Gunicorn 23 accepts a chunked body once it has the last chunk, without the final line break.
    end = len(wire) - (0 if purchase.chunk_size is None else 2)
    with server.connect(wire[: chance.randrange(first, end)]) as connection:
        chance.choice([hang_up, reset_on_close])(connection)


def cut_while_handled(server, purchase, chance):
    """Leave while the handler is between two parts of its response."""
    with server.connect(purchase.wire(f"X-Pause-At: {chance.randrange(PARTS)}")) as connection:
        until(lambda: "paused" in purchase.log(), TIMEOUT_S)
        if chance.random() < 0.5:
            reset_on_close(connection)
    status = server.send(purchase).status  # also lets the server notice the disconnect
    purchase.resume()
    assert status == 409


def cut_response(server, purchase, chance):
    """Leave after reading a part of the response, or none of it."""
    with server.connect(purchase.wire()) as connection:
        left = chance.choice([0, chance.randrange(200), chance.randrange(50_000)])
        while left > 0 and (part := connection.recv(left)):
            left -= len(part)


@pytest.mark.parametrize(("name", "app"), COMBINATIONS)
def test_a_request_is_handled_once_wherever_its_connection_is_cut(name, app, endpoints, tmp_path):
    may_be_chunked = name not in WITHOUT_CHUNKED_REQUESTS
    with serving(name, app, tmp_path, endpoints) as server:
        for seed in range(SEEDS):
            key = f"{name}-{app}-{seed}"
            print("seed", key)  # noqa: T201 - shown if the test fails
            chance = Random(key)
            purchase = random_purchase(chance, tmp_path, key, may_be_chunked=may_be_chunked)
            for _ in range(chance.randrange(3)):
                cut_request(server, purchase, chance)
            chance.choice([cut_request, cut_while_handled, cut_response])(server, purchase, chance)
            reply = server.repeat(purchase)
            purchase.check(reply)
            assert server.repeat(purchase) == replace(reply, is_replayed=True)
            purchase.check(reply)

        if not may_be_chunked:
            purchase = Purchase(tmp_path, f"{name}-{app}", "whole", b"cents=125000", chunk_size=5)
            assert (server.send(purchase).status, purchase.log()) == (411, [])


@pytest.mark.tier("release")
def test_retry_true_completes_a_request_whose_server_was_killed(endpoints, tmp_path):
    purchase = Purchase(tmp_path, "killed", "whole", b"cents=125000")
    with serving("gunicorn-gthread", "store_only_wsgi", tmp_path, endpoints) as server:
        connection = server.connect(purchase.wire("X-Pause-At: 1"))
        until(lambda: "paused" in purchase.log(), TIMEOUT_S)
    connection.close()
    with serving("gunicorn-gthread", "store_only_wsgi", tmp_path, endpoints) as server:
        reply = server.repeat(purchase)
        assert server.repeat(purchase) == replace(reply, is_replayed=True)
    with Client(endpoints) as kv:
        assert (reply.status, purchase.log().count("completed"), kv.get("sold")) == (201, 1, "1")
