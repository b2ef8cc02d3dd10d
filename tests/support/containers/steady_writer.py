"""The application of the container tests, which writes steadily to keys under a prefix.

It prints one JSON line for each write. Its gRPC writes are fenced by a lock. With the argument
`http`, it also writes to the service `kvraft`, over a persistent connection and over new ones. With
`reconnect`, it writes less often, and also opens new gRPC connections to each endpoint in turn.
"""

import itertools
import json
import os
import ssl
import sys
import threading
import time
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path

from kvraft_client import Client, KvraftError, LockLost

PAUSE_S = 0.5 if "reconnect" in sys.argv else 0.1
HTTP_TIMEOUT_S = 5.0
PREFIX = f"{sys.argv[1]}{time.time_ns()}/"
"""Differs after each restart."""


def report(kind: str, **fields: object) -> None:
    sys.stdout.write(json.dumps({"kind": kind, "at": time.time(), **fields}) + "\n")
    sys.stdout.flush()


def write_over_http(kind: str, headers: dict[str, str]) -> None:
    if ca := os.environ.get("KVRAFT_TLS_CA"):
        context = ssl.create_default_context(cafile=ca)
        connection = HTTPSConnection("kvraft", 4381, timeout=HTTP_TIMEOUT_S, context=context)
    else:
        connection = HTTPConnection("kvraft", 4381, timeout=HTTP_TIMEOUT_S)
    for number in itertools.count():
        key = f"{PREFIX}{kind}/{number}"
        if file := os.environ.get("KVRAFT_TOKEN_FILE"):
            headers["Authorization"] = f"Bearer {Path(file).read_text().strip()}"
        try:
            connection.request("PUT", f"/v1/kv/{key}", b"x", headers)
            response = connection.getresponse()
            body = response.read()
        except (OSError, HTTPException) as error:
            connection.close()
            report(kind, error=repr(error))
        else:
            outcome = {"key": key} if response.status == 201 else {"error": body.decode()}
            report(kind, **outcome)
        time.sleep(2 * PAUSE_S)


def write_over_new_connections() -> None:
    credentials = {"ca": os.environ["KVRAFT_TLS_CA"], "token_file": os.environ["KVRAFT_TOKEN_FILE"]}
    for number, endpoint in enumerate(itertools.cycle(os.environ["KVRAFT_ENDPOINTS"].split(","))):
        key = f"{PREFIX}reconnect/{number}"
        try:
            with Client(endpoint, sessions=False, **credentials) as kv:
                kv.put(key, "x")
        except KvraftError as error:
            report("reconnect", error=repr(error))
        else:
            report("reconnect", key=key)
        time.sleep(2 * PAUSE_S)


def write_under_lock() -> None:
    keys = (f"{PREFIX}grpc/{number}" for number in itertools.count())
    with Client.from_env() as kv:
        while True:
            try:
                with kv.lock(f"{PREFIX}writer", wait=60) as lock:
                    while not lock.lost.is_set():
                        write(kv, next(keys), lock)
            except KvraftError as error:
                report("grpc", error=repr(error))
            time.sleep(PAUSE_S)


def write(kv: Client, key: str, lock) -> None:
    try:
        kv.put(key, "x", fence=lock)
    except LockLost:
        raise
    except KvraftError as error:
        report("grpc", error=repr(error))
    else:
        report("grpc", key=key, token=lock.token)
    time.sleep(PAUSE_S)


if __name__ == "__main__":
    for arguments in (("keepalive", {}), ("http", {"Connection": "close"})):
        if "http" in sys.argv:
            threading.Thread(target=write_over_http, args=arguments, daemon=True).start()
    if "reconnect" in sys.argv:
        threading.Thread(target=write_over_new_connections, daemon=True).start()
    write_under_lock()
