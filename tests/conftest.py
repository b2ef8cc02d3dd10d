"""The settings of Hypothesis, Ctrl-C, asyncio and the garbage collector, and common fixtures."""

import asyncio
import gc
import signal
import socket

import pytest

from tests.harness.dependencies import OF_TEST_EXTRA, require_modules

require_modules(*OF_TEST_EXTRA)

from hypothesis import HealthCheck, settings  # noqa: E402 - after the check

from tests.support.processes.clusters import *  # noqa: E402, F403 - fixtures

# How long an example took says more of the machine than of our code.
# If the variable CI is set, Hypothesis uses its own profile instead, with 100 examples.
settings.register_profile(
    "default", max_examples=25, deadline=None, suppress_health_check=(HealthCheck.too_slow,)
)

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # by a shell's &; programs would inherit it
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Otherwise pytest-asyncio 1.0 creates a default loop that it never closes, if a process runs one of
# its tests before any `asyncio.run`. The resulting ResourceWarning fails an unrelated test.
asyncio.set_event_loop(None)

gc.set_threshold(20_000)  # at the default of 700, collections take 7 % of the simulations' time


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Spare the garbage collector thousands of tests, which all stay to the end."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()
        gc.freeze()


@pytest.fixture
def closed_port():
    """An endpoint where nobody listens."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{listener.getsockname()[1]}"  # bound, not listening: refused
