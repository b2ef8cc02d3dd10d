"""A container that trusts the CA but has no credential, and dials each node directly.

The arguments are the nodes' host names. It prints one line for each response of a node.
"""

import os
import socket
import sys
import threading
import time

from kvraft_client import Client, KvraftError, Unauthenticated


def knock(host: str) -> None:
    while True:
        try:
            socket.create_connection((host, 4379), 1).close()
        except OSError:
            time.sleep(0.1)
            continue
        with Client(f"{host}:4379", ca=os.environ["KVRAFT_TLS_CA"], timeout=1) as kv:
            for call in (
                lambda: kv.get("greeting", consistency="serializable"),
                lambda: kv.put("stranger", "was here"),
            ):
                try:
                    call()
                    outcome = "SERVED"
                except Unauthenticated:
                    outcome = "refused"
                except KvraftError as error:
                    outcome = type(error).__name__
                sys.stdout.write(f"{host} {outcome}\n")
                sys.stdout.flush()
        time.sleep(0.3)


if __name__ == "__main__":
    for name in sys.argv[1:]:
        threading.Thread(target=knock, args=(name,)).start()
