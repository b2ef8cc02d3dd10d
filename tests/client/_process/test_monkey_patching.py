"""Programs that replace threads or clocks, as gevent and test tools do."""

import queue
import sys
from time import sleep
from types import SimpleNamespace
from unittest import mock

import pytest

from kvraft_client import Client, InvalidRequest, Unavailable
from tests.harness.waiting import own_time


def patched(question):
    """A module that says of threads that they were replaced."""
    return SimpleNamespace(**{question: {"threading": True, "thread": True}.__getitem__})


@pytest.mark.parametrize(
    ("module", "question", "advice"),
    [
        ("gevent.monkey", "is_module_patched", r"grpc\.experimental\.gevent\.init_gevent\(\)"),
        ("eventlet.patcher", "is_monkey_patched", "workers of another kind"),
    ],
)
def test_replaced_threads_are_reported_before_grpc_hangs(
    start, connect, monkeypatch, module, question, advice
):
    monkeypatch.setitem(sys.modules, module, patched(question))

    with pytest.raises(InvalidRequest, match=advice):
        connect(start()).put("k", "v")


@pytest.mark.parametrize("told", [True, False])
def test_threads_replaced_too_late_are_reported(start, monkeypatch, told):
    """A call would wait on a queue of the old threads for ever."""
    with Client(start().endpoint) as kv:
        kv.put("k", "v")
        with monkeypatch.context() as patching:
            patching.setitem(sys.modules, "gevent.monkey", patched("is_module_patched"))
            patching.setattr(queue, "SimpleQueue", object)
            if told:
                patching.setitem(sys.modules, "grpc.experimental.gevent", SimpleNamespace())
            with pytest.raises(InvalidRequest, match=r"monkey\.patch_all\(\) at the very start"):
                kv.put("k", "v")


def test_a_mocked_thread_class_is_reported(start):
    """gRPC starts its threads with it, so a call would wait for ever."""
    with Client(start().endpoint) as kv:
        with (
            mock.patch("threading.Thread"),
            pytest.raises(InvalidRequest, match=r"replaced threading\.Thread"),
        ):
            kv.put("k", "v")
        assert kv.put("k", "v").version == 1


def test_a_call_has_a_time_limit_even_if_the_threads_of_grpc_do_not_run(start, monkeypatch):
    """Its time limit must not depend on gRPC."""
    monkeypatch.setattr("kvraft_client._backends.threads.LATE_S", 0.1)
    monkeypatch.setattr("kvraft_client._backends.threads._Single.__next__", lambda _: sleep(3))
    with Client(start().endpoint, timeout=0.5) as kv:
        began = own_time()
        with pytest.raises(Unavailable):
            kv.get("k")
        assert own_time() - began < 2.5


@pytest.mark.parametrize("replaced", [{}, {"side_effect": []}], ids=["no value", "no more values"])
def test_a_mocked_clock_without_a_time_is_reported(start, replaced):
    with (
        Client(start().endpoint) as kv,
        mock.patch("time.time", **replaced),
        pytest.raises(InvalidRequest, match=r"replaced time\.time"),
    ):
        kv.put("k", "v")
