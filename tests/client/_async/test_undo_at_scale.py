"""`kvraft undo` on a closed cluster, beside four writers and a killed leader.

`pytest -m long -s` shows the command's time and memory.
"""

import json
import os
import random
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import batched, count
from threading import Event

import pytest

from kvraft_client.operations import delete, put
from tests.harness.cluster import Cluster
from tests.harness.waiting import LIMIT_S, until

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

WRITERS = 4
MEASURED = """
import resource, sys
from kvraft.cli.main import main
try:
    main()
finally:
    peak = next(line for line in open("/proc/self/status") if line.startswith("VmHWM")).split()[1]
    print(sum(resource.getrusage(resource.RUSAGE_SELF)[:2]), int(peak) // 1024, file=sys.stderr)
"""


def close(cluster):
    """Turn access control on, and return the token of each user."""
    with cluster.client() as kv:
        kv.access.set_role("orders", ["read,write orders/"])
        roles = {"root": "admin"} | dict.fromkeys(("app", "script", "operator"), "orders")
        for user, role in roles.items():
            kv.access.add_user(user, roles=[role])
        tokens = {user: kv.access.create_token(user).secret for user in roles}
    with cluster.client(token=tokens["root"]) as kv:
        kv.access.set_mode("on")
    return tokens


def commit(kv, operations):
    for some in batched(operations, 250, strict=False):
        kv.txn(then=some)


def write(kv, keys, stop, seed):
    """Change keys until `stop` is set. Return the last value of each, or None after a delete."""
    choose, last = random.Random(seed).choice, {}
    for number in count():
        if stop.is_set():
            return last
        key, steps = choose(keys), choose(["put", "put", "delete", "put delete"])
        if "put" in steps:
            last[key] = kv.put(key, f"good {number}").value
        if "delete" in steps and kv.delete(key):
            last[key] = None
    return None


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("size", "release"),
    [
        pytest.param(1_500, None, marks=pytest.mark.tier("release")),
        (1_500, "2.0"),
        *(pytest.param(size, None, marks=pytest.mark.long) for size in (5_000, 50_000)),
    ],
)
def test_damaged_keys_are_repaired_and_good_writes_stay(tmp_path, size, release):
    keys = [f"orders/{number:06}" for number in range(size)]
    overwritten, deleted, created = keys[0::3], keys[1::3], keys[2::3]
    old = {key: f"old {key:100}".encode() for key in overwritten + deleted}
    with Cluster(tmp_path, 3, release=release, metrics=True) as cluster:
        tokens, stop = close(cluster.start()), Event()
        with (
            cluster.client(token=tokens["app"]) as app,
            cluster.client(token=tokens["script"]) as script,
            ThreadPoolExecutor(WRITERS) as pool,
        ):
            commit(app, (put(*each) for each in old.items()))
            commit(
                script, (put(it, "bad") if n % 3 != 1 else delete(it) for n, it in enumerate(keys))
            )
            first_restored = created.pop()  # the undo begins with the newest change
            busy = keys[: keys.index(first_restored)]
            writers = [pool.submit(write, app, busy[n::WRITERS], stop, n) for n in range(WRITERS)]
            command = f"undo orders/ --since 1h --by script --apply --json --timeout {LIMIT_S}"
            variables = {"KVRAFT_ENDPOINTS": cluster.endpoints, "KVRAFT_TOKEN": tokens["operator"]}
            leader, begun = cluster.leader(), time.monotonic()
            with subprocess.Popen(
                [sys.executable, "-c", MEASURED, *command.split()],
                env=os.environ | variables, text=True,
                stdout=subprocess.PIPE, stderr=subprocess.PIPE,
            ) as undo:  # fmt: skip
                try:
                    until(lambda: app.get(first_restored) is None or undo.poll() is not None, 600)
                    leader.kill()
                    printed, errors = undo.communicate()
                finally:
                    stop.set()
                    undo.kill()
            took_s = time.monotonic() - begun
            good = {key: value for each in writers for key, value in each.result().items()}
            found = {each.key.decode(): each.value for each in app.list("orders/")}

    assert undo.returncode in (0, 2), errors
    assert found == {key: value for key, value in (old | good).items() if value is not None}
    result = json.loads(printed)
    assert sum(len(result[name]) for name in ("restored", "deleted", "kept")) == size
    assert {each["key"] for each in result["kept"]} <= good.keys()
    processor_s, peak_mib = errors.split()[-2:]
    print(  # noqa: T201 - the figures of the benchmark
        f"\n{size:,} keys: {took_s:.1f} s, {float(processor_s):.1f} s of processor time, "
        f"{peak_mib} MiB; {len(good):,} keys written meanwhile, {len(result['kept']):,} kept"
    )
