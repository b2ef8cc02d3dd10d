"""Each model of `kvraft verify` convicts a program with its classic bug, and passes the correction.

The programs read a key and then write it. The bug is a plain put in the place of a compare-and-set.
"""

import json
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import pytest
from click.testing import CliRunner

from kvraft.cli.app import app
from kvraft_client import Client
from kvraft_client.testing import History


def book_the_seat(kv, history, write, meet, me):
    with history.call("cas", "seat", {"value": me, "expect": {"absent": True}}) as call:
        entry = kv.get("seat")
        meet()
        call.result = {"succeeded": entry is None and write("seat", me, entry)}


def withdraw(kv, history, write, meet, me):
    if me == "ann":
        with history.call("open", "bank", {"balances": {"joint": 100}}):
            kv.put("bank", json.dumps({"joint": 100}))
    meet()
    with history.call("transfer", "bank", {"from": "joint", "to": me, "amount": 80}) as call:
        entry, is_done = kv.get("bank"), False
        meet()
        while not is_done and (balances := json.loads(entry.value))["joint"] >= 80:
            balances |= {"joint": balances["joint"] - 80, me: 80}
            is_done = write("bank", json.dumps(balances), entry)
            entry = kv.get("bank")
        call.result = {"done": is_done}


def take_the_lock(kv, history, write, meet, me):
    """Bob overwrites Ann's lock, so her release returns false."""
    with history.call("acquire", "job") as acquire:
        entry = kv.get("job")
        meet()
        if me == "bob":
            meet()
        acquire.result = entry is None and write("job", me, entry)
    if me == "ann":
        meet()
    meet()
    if acquire.result:
        with history.call("release", "job") as release:
            release.result = kv.get("job") == me
            if release.result:
                kv.delete("job")


@pytest.mark.parametrize(("has_bug", "status"), [(True, 1), (False, 0)])
@pytest.mark.parametrize(
    ("model", "program"), [("register", book_the_seat), ("bank", withdraw), ("lock", take_the_lock)]
)
def test_a_program_gets_its_verdict(model, program, has_bug, status, kvraft_store, tmp_path):
    def write(key, value, entry):
        expect = {"expect_absent": True} if entry is None else {"expect": entry}
        return bool(kv.put(key, value) if has_bug else kv.try_cas(key, value, **expect))

    history, meet = History(tmp_path / "history.jsonl"), Barrier(2, timeout=30).wait
    with Client.from_env() as kv, ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda me: program(kv, history, write, meet, me), ["ann", "bob"]))
    history.close()

    done = CliRunner().invoke(app, ["verify", str(history.path), "--model", model])
    assert done.exit_code == status, done.output
