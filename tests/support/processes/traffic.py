"""Callers that write all the time, while a test changes the cluster under them."""

import time
from itertools import count
from operator import gt
from threading import Event, Thread

from kvraft_client import Client, KvraftError
from kvraft_client.testing import History, assert_linearizable
from tests.harness.waiting import until

CALLERS = 16


class Traffic:
    """Clients of the present release that count with compare-and-set, and note what they saw."""

    def __init__(self, endpoints: str, *, pause_s: float = 0.02, **options) -> None:
        """`options` are passed to each client."""
        self._pause_s = pause_s
        self.clients = [Client(endpoints, timeout=60, **options) for _ in range(CALLERS)]
        self._ended = Event()
        self.history = History()
        self.errors: list[BaseException] = []
        self.acknowledged = [0] * CALLERS
        self._threads = [Thread(target=self._count, args=(each,)) for each in range(CALLERS)]
        for thread in self._threads:
            thread.start()

    def _count(self, caller: int) -> None:
        key, shared = f"own/{caller}", f"shared/{caller % 4}"
        with self.clients[caller] as kv:
            try:
                for number in count(1):
                    if self._ended.is_set():
                        return
                    assert kv.put(key, str(number)).version == number, "lost, or applied twice"
                    self.acknowledged[caller] = number
                    value = f"{caller} {number}"
                    with self.history.call("put", shared, {"value": value}) as call:
                        call.result = {"mod_revision": kv.put(shared, value).mod_revision}
                    with self.history.call("get", shared) as call:
                        entry = kv.get(shared)
                        call.result = {"value": entry.value, "mod_revision": entry.mod_revision}
                    time.sleep(
                        self._pause_s
                    )  # thousands of operations are enough, and judged in seconds
            except (AssertionError, KvraftError) as error:
                self.errors.append(error)

    def await_writes(self) -> None:
        """Wait until each caller has had another write acknowledged, or one has failed."""
        before = list(self.acknowledged)
        until(lambda: self.errors or all(map(gt, self.acknowledged, before, strict=True)))

    def end(self) -> None:
        self._ended.set()
        for thread in self._threads:
            thread.join()

    def judge(self, kv: Client) -> None:
        """End, and check that nothing is lost, applied twice, or out of order."""
        self.end()
        assert self.errors == []
        stored = [int(kv.get(f"own/{caller}").value) for caller in range(CALLERS)]
        assert stored == self.acknowledged
        assert kv.state_hash().is_equal
        assert_linearizable(self.history)
