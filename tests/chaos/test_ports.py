"""Ports for private clusters: free, and nobody else's while a run lasts."""

import socket

import pytest

from kvraft_chaos import machine
from kvraft_chaos.machine import BLOCK, free_base_port, free_ports
from tests.harness.commands import run_python

pytestmark = pytest.mark.tier("slow")

ANOTHER = """
import random
random.sample = lambda firsts, _: [{first}, *firsts]  # it would have our block before any other
from kvraft_chaos.machine import free_ports
print(*free_ports(200))
"""


def test_runs_use_different_ports():
    ours = set(free_ports(9))
    first = machine._block().first
    assert ours <= set(range(first, first + BLOCK))
    done = run_python("-c", ANOTHER.format(first=first), timeout=30, check=True)
    others = {int(port) for port in done.stdout.split()}
    assert len(others) == 200
    assert not others & set(range(first, first + BLOCK))


def test_ports_are_not_reused_soon_and_are_not_ephemeral():
    given = [port for _ in range(10) for port in free_ports(10)]
    assert len(set(given)) == 100
    assert max(given) < int(machine.EPHEMERAL.read_text().split()[0])


def test_ports_in_use_are_skipped():
    (one,) = free_ports(1)
    with socket.create_server(("127.0.0.1", one)):
        for _ in range(3 * BLOCK):
            assert free_ports(1) != [one]


def test_a_base_port_has_free_ports_after_it():
    base = free_base_port(3, 10)
    bases = {free_base_port(3, 10) for _ in range(4)}
    assert all(abs(base - other) >= 30 for other in bases)
    with socket.create_server(("127.0.0.1", base + 21)):
        for _ in range(2 * BLOCK):
            other = free_base_port(3, 10)
            assert base + 21 - other not in (0, 1, 10, 11, 20, 21)


@pytest.mark.parametrize("low", [1_024, 10_000, machine.LOWEST + BLOCK - 1, 32_768])
def test_ports_are_found_even_if_most_are_ephemeral(monkeypatch, tmp_path, low):
    monkeypatch.setattr(machine, "EPHEMERAL", tmp_path / "range")
    machine.EPHEMERAL.write_text(f"{low}\t65535\n")

    block = machine._block.__wrapped__()  # of another process, as it were

    assert machine.LOWEST <= block.first <= machine.EPHEMERAL_LOW - BLOCK
    block._name.close()


@pytest.mark.parametrize("ask", [lambda: free_ports(BLOCK + 1), lambda: free_base_port(99, 10)])
def test_asking_for_too_many_ports_is_an_error(ask):
    with pytest.raises(OSError, match=r"fewer than 257 of|cannot allocate 990 consecutive"):
        ask()
