"""The application of the Kubernetes tests: a pod that writes steadily through the service `kvraft`.

It prints one JSON line for each write. Its gRPC writes are fenced by a lock, and its HTTP writes
use both a persistent connection and new connections.
"""

import itertools
import json
import sys
import threading
import time
from http.client import HTTPConnection, HTTPException

from kvraft_client import Client, KvraftError, LockLost

PAUSE_S = 0.1
HTTP_TIMEOUT_S = 5.0


def report(kind: str, **fields: object) -> None:
    sys.stdout.write(json.dumps({"kind": kind, "at": time.time(), **fields}) + "\n")
    sys.stdout.flush()


def write_over_http(kind: str, headers: dict[str, str]) -> None:
    connection = HTTPConnection("kvraft", 4381, timeout=HTTP_TIMEOUT_S)
    for number in itertools.count():
        key = f"{kind}/{number}"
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


def write_under_lock() -> None:
    keys = (f"grpc/{number}" for number in itertools.count())
    with Client("kvraft:4379") as kv:
        while True:
            try:
                with kv.lock("writer", wait=60) as lock:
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
        threading.Thread(target=write_over_http, args=arguments, daemon=True).start()
    write_under_lock()
