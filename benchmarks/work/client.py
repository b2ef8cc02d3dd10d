"""Counts the bytecodes of the synchronous client: `client ENDPOINT OPERATION...`.

For each operation, the process prints a line of JSON with the bytecodes of all threads by function.
The threads and the node are real, so a few operations include a retry or a timer. Each function's
count is therefore its median over the operations.
"""

import gc
import json
import sys
import threading
from collections import Counter, defaultdict
from collections.abc import Callable
from statistics import median_low
from types import FrameType

from benchmarks.loads.sync_client import Kvraft
from kvraft_client import Client

OPERATIONS = {"lone-cas": Kvraft.cas, "lone-modify": Kvraft.modify_own, "lone-lock": Kvraft.lock}
WARM_ROUNDS, ROUNDS = 20, 51
TIMEOUT_S = 300.0

_bytecodes: dict[str, int] = defaultdict(int)


def _trace(frame: FrameType, *_: object) -> Callable[..., None]:
    name = f"{frame.f_globals.get('__name__')}.{frame.f_code.co_qualname}"

    def on_event(_frame: FrameType, event: str, _argument: object) -> None:
        if event == "opcode":
            _bytecodes[name] += 1

    frame.f_trace, frame.f_trace_lines, frame.f_trace_opcodes = on_event, False, True
    return on_event


def _count(operation: Callable[[Kvraft, float], None], store: Kvraft) -> Counter[str]:
    _bytecodes.clear()
    sys.settrace(_trace)
    operation(store, TIMEOUT_S)
    sys.settrace(None)
    return Counter(_bytecodes)


def main(endpoint: str, *names: str) -> None:
    gc.disable()
    sys.setswitchinterval(TIMEOUT_S)  # a thread runs until it blocks
    threading.settrace(_trace)
    for name in names:
        # This clock stands still, so the client is never idle, and no lease needs a renewal.
        with Client(endpoint, timeout=TIMEOUT_S, clock=(1000.0).__float__) as client:
            store = Kvraft(client)
            rounds = [_count(OPERATIONS[name], store) for _ in range(WARM_ROUNDS + ROUNDS)]
        del rounds[:WARM_ROUNDS]
        functions = sorted(set().union(*rounds))
        print(json.dumps({it: median_low(each[it] for each in rounds) for it in functions}))


if __name__ == "__main__":
    main(*sys.argv[1:])
