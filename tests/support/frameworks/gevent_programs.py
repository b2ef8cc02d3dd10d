"""Programs that use the client under gevent, set up as the manual says.

The first argument names a function, which gets the other arguments. The test runs this file as a
script, because gevent must patch the standard library before anything else is imported.
"""
# ruff: noqa: E402, T201

from gevent import monkey

monkey.patch_all()

import grpc.experimental.gevent

grpc.experimental.gevent.init_gevent()

import gc
import sys
from contextlib import suppress
from runpy import run_path

import gevent
from gevent.fileobject import FileObject

from kvraft_client import Client, Conflict, LockTimeout

LIMIT_S = 60


def run_all(function, count):
    greenlets = [gevent.spawn(function) for _ in range(count)]
    return [each.get() for each in greenlets]


def examples(*paths):
    for path in paths:
        run_path(path, run_name="__main__")
        print("--")


def close():
    try:
        with Client.from_env(timeout=LIMIT_S, discover=True) as kv:
            kv.put("taken", "1")
            kv.cas("taken", "2", expect_absent=True)
    except Conflict:
        print("the block's own exception")


def contend():
    def increment():
        with kv.lock("counter", ttl=LIMIT_S, wait=LIMIT_S) as lock:
            entry = kv.get("counter")
            gevent.sleep(0.001)
            kv.put("counter", str(int(entry.value) + 1), fence=lock)

    with Client.from_env(timeout=LIMIT_S) as kv:
        kv.put("counter", "0")
        run_all(increment, 20)
        run_all(lambda: kv.modify("counter", lambda value: str(int(value) + 1)), 20)
        print(int(kv.get("counter").value))


def time_out():
    """Interrupt a waiter with gevent's timeout, which must leave no request in the lock's queue."""

    def wait():
        with suppress(gevent.Timeout), gevent.Timeout(0.3), kv.lock("busy", wait=LIMIT_S):
            print("two holders")

    with Client.from_env(timeout=LIMIT_S) as kv:
        with kv.lock("busy", ttl=LIMIT_S):
            run_all(wait, 3)
        with kv.lock("busy", wait=LIMIT_S):
            print("free again")


def hold(ttl):
    """Hold a lock for more than its TTL, in a greenlet, while a rival waits."""

    def holder():
        with kv.lock("held", ttl=float(ttl)) as lock:
            try:
                with rival.lock("held", wait=float(ttl) * 1.5, owner="rival"):
                    print("two holders")
            except LockTimeout:
                kv.put("held", "still", fence=lock)
                print("held:", lock.held)

    with Client.from_env(timeout=LIMIT_S) as kv, Client.from_env(timeout=LIMIT_S) as rival:
        run_all(holder, 1)


def outlive():
    """Keep a lock after the greenlet that acquired it has ended, and then lose it."""
    with Client.from_env(timeout=LIMIT_S) as kv:
        (lock,) = run_all(lambda: kv.lock("outlived", ttl=6).acquire(), 1)
        gc.collect()
        kv.release_lock("outlived", lock.token)
        print("lost:", lock.lost.wait(LIMIT_S))
        lock.release()


def fail_over():
    """Write under a lock, and watch the writes, before and after the test kills the leader."""
    is_killed = gevent.spawn(FileObject(sys.stdin.fileno(), close=False).readline)
    written = 0

    def write(times=1):
        nonlocal written
        for _ in range(times):
            kv.update("writes", "value += 1", fence=lock)
            written += 1

    def keep_writing():
        while not is_killed.ready():
            write()
            gevent.sleep(0.01)
        write(3)

    with Client.from_env(timeout=LIMIT_S) as kv, kv.lock("writer", ttl=LIMIT_S) as lock:
        kv.put("writes", "0")
        with kv.watch("writes") as changes:
            write(3)
            print("writing", flush=True)
            run_all(keep_writing, 4)
            seen = [int(next(changes).entry.value) for _ in range(written)]
        assert seen == list(range(1, written + 1)), seen
        assert kv.get("writes") == str(written)
        print("held:", lock.held)


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
    gc.collect()  # finalisers report their errors on stderr
