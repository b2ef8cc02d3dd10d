"""A synchronous client that writes one key in a loop: `steady_writer ENDPOINTS`.

After each acknowledged write, the program prints its start and its end on the monotonic clock.
"""

import json
import sys
import time
from contextlib import suppress

from kvraft_client import Client, KvraftError

PAUSE_S = 0.01


def main(endpoints: str) -> None:
    kv = Client(endpoints)
    while True:
        with suppress(KvraftError):
            sent = time.monotonic()
            kv.put("load", "v")
            print(json.dumps([sent, time.monotonic()]), flush=True)
        time.sleep(PAUSE_S)


if __name__ == "__main__":
    main(*sys.argv[1:])
