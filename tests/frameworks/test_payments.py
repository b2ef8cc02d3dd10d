"""The payments service of docs/middleware.md on real servers with faults and access control."""

import json
import os
import shlex
import signal
import socket
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException
from itertools import count
from random import Random
from typing import NamedTuple

import pytest

from kvraft_client import Client
from kvraft_client.idempotency import Runs
from kvraft_client.recipes import Accounts, Outbox
from tests.harness.cluster import Cluster
from tests.harness.waiting import until
from tests.support.frameworks.payments_guide import CONTROL, FILES, ROLE, SERVICES
from tests.support.net.peer_links import relayed_peers
from tests.support.processes.command_line import kvraft

LIMIT_S = 120.0
CLIENTS = 12
ACCOUNTS = [f"user{number}" for number in range(20)]
OPENING = 1_000_000
WORKERS = {"fastapi": "uvicorn.workers.UvicornWorker", "flask": "gthread", "django": "gthread"}
SHORT_TTL = """
from kvraft_client.idempotency import AsyncRuns, Runs
AsyncRuns.__init__.__kwdefaults__["ttl"] = Runs.__init__.__kwdefaults__["ttl"] = 2.0
"""
"""Makes the runs of a killed worker repeatable after 2 s instead of 10 s."""
GUNICORN_HOOKS = """
import pathlib
def post_fork(server, worker):
    pathlib.Path(f"worker.{server.pid}.{worker.pid}").touch()
"""


class Payment(NamedTuple):
    payer: str
    payee: str
    cents: int


def payment_of(number):
    """Return a payment with a unique amount. Three in a row compete for one payer's balance."""
    payer = ACCOUNTS[number // 3 % len(ACCOUNTS)]
    payee = Random(number).choice([each for each in ACCOUNTS if each != payer])
    return Payment(payer, payee, OPENING // 5 * (1 + number % 3) + number)


class Bank:
    """A cluster, one server with two workers for each framework, and their clients."""

    def __init__(self, stack, folder):
        self._stack, self._folder = stack, folder
        self._cluster = stack.enter_context(Cluster(folder / "cluster", metrics=True))
        self._isolate = stack.enter_context(relayed_peers(self._cluster))
        self._cluster.start()
        self.admin = self._close_cluster()
        self._accounts = Accounts(self.admin, "bank")
        for name in ACCOUNTS:
            self._accounts.open(name, OPENING)
        self._servers, self.responses, self.retried = [], {}, Counter()

    def _close_cluster(self):
        """Switch access control on, and return an administrator's client."""
        variables = {"KVRAFT_ENDPOINTS": self._cluster.endpoints}

        def run(words):
            done = kvraft(*shlex.split(words), folder=self._folder, **variables)
            assert done.exit_code == 0, done.output

        run(ROLE)
        for name in "payments", "admin":
            run(f"user add {name} --role {name}")
            run(f"token create {name} --file {name}.token")
        variables["KVRAFT_TOKEN_FILE"] = str(self._folder / "admin.token")
        run("access on")
        token = (self._folder / "admin.token").read_text().strip()
        client = Client(self._cluster.endpoints, token=token, timeout=LIMIT_S)
        return self._stack.enter_context(client)

    def serve(self, frameworks, payments):
        (self._folder / "payments.py").write_text(payments)
        (self._folder / "gunicorn.conf.py").write_text(GUNICORN_HOOKS)
        variables = {
            "KVRAFT_ENDPOINTS": self._cluster.endpoints,
            "KVRAFT_TOKEN_FILE": "payments.token",
        }
        for name in frameworks:
            (self._folder / f"on_{name}.py").write_text(SERVICES[name])
            with socket.create_server(("127.0.0.1", 0)) as listener:
                words = (
                    f"gunicorn --bind fd://{listener.fileno()} --timeout 0 --workers 2 --threads 6 "
                    f"--preload --no-control-socket --worker-class {WORKERS[name]} on_{name}:app"
                )
                process = subprocess.Popen(
                    [sys.executable, "-m", *words.split()],
                    cwd=self._folder,
                    env={**os.environ, **variables},
                    stdin=subprocess.DEVNULL,
                    pass_fds=[listener.fileno()],
                    start_new_session=True,
                )
                self._stack.callback(process.wait)
                self._stack.callback(os.killpg, process.pid, signal.SIGKILL)
                self._servers.append((process, listener.getsockname()))

    def kill_workers(self):
        for process, _ in self._servers:
            pattern = f"worker.{process.pid}.*"
            worker = until(lambda it=pattern: min(self._folder.glob(it), default=None), LIMIT_S)
            worker.unlink()
            os.kill(int(worker.suffix[1:]), signal.SIGKILL)

    def kill_leader(self):
        self._cluster.leader().kill()
        self._cluster.start()

    def isolate_leader(self):
        self._isolate(leader := self._cluster.leader())
        self._cluster.leader(each for each in self._cluster if each is not leader)
        self._isolate()

    def _post(self, number):
        """Return the status, the body and whether it is a replay, or None if a retry is due."""
        payment, (_, address) = payment_of(number), self._servers[number % len(self._servers)]
        path = f"/payments?payee={payment.payee}&cents={payment.cents}"
        headers = {"X-User": payment.payer, "Idempotency-Key": str(number)}
        status = "no response"
        connection = HTTPConnection(*address, timeout=LIMIT_S)
        with suppress(ConnectionError, HTTPException), closing(connection):
            connection.request("POST", path, headers=headers)
            response = connection.getresponse()
            status, body = response.status, response.read()
            if status != 409 and status < 500:
                return status, body, response.getheader("Idempotent-Replayed") == "true"
        self.retried[status] += 1
        return None

    def _pay(self, number):
        first, again = (until(partial(self._post, number), LIMIT_S) for _ in range(2))
        assert again == (*first[:2], True)
        self.responses[number] = first[:2]

    def run(self, payments, faults=()):
        """Make at least that many payments, with the faults at even distances between them."""
        numbers, is_over = count(), False

        def client():
            while not is_over:
                self._pay(next(numbers))

        def wait_for(total):
            until(lambda: len(self.responses) >= total or any(it.done() for it in clients), 600)

        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(client) for _ in range(CLIENTS)]
            try:
                for step, fault in enumerate(faults, 1):
                    wait_for(max(payments * step // (len(faults) + 1), len(self.responses) + 1))
                    fault()
                wait_for(payments)
            finally:
                is_over = True
        for each in clients:
            each.result()

    def lowest_balance(self):
        """Check the outbox against the responses and balances, and return the lowest balance."""
        messages = Outbox(self.admin, "receipts").pending()
        sent = [Payment(**json.loads(each.value)) for each in messages]
        paid = {number: body for number, (status, body) in self.responses.items() if status == 201}
        assert sorted(sent) == sorted(map(payment_of, paid))
        assert all(Payment(**json.loads(body)) == payment_of(it) for it, body in paid.items())
        balances, lowest = dict.fromkeys(ACCOUNTS, OPENING), OPENING
        for payer, payee, cents in sent:
            balances[payer] -= cents
            balances[payee] += cents
            lowest = min(lowest, balances[payer])
        assert {name: self._accounts.balance(name) for name in ACCOUNTS} == balances
        return lowest

    def check(self):
        assert self.lowest_balance() >= 0
        statuses = Counter(status for status, _ in self.responses.values())
        assert statuses.keys() == {201, 402}
        assert list(Runs(self.admin).list()) == []
        # The only other refusals are of the anonymous readiness checks after a restart.
        assert [each for each in self.admin.access.refusals().refusals if each.user] == []
        print(f"\nresponses: {dict(statuses)}; retried after: {dict(self.retried)}")  # noqa: T201 - the run's figures


@pytest.fixture
def bank(tmp_path):
    with ExitStack() as stack:
        yield Bank(stack, tmp_path)


@pytest.mark.tier("release")
def test_a_few_payments_survive_each_fault_in_each_framework(bank):
    bank.serve(SERVICES, FILES["payments.py"] + SHORT_TTL)
    bank.run(120, [bank.kill_workers, bank.kill_leader, bank.isolate_leader])
    bank.check()


@pytest.mark.tier("release")
@pytest.mark.timeout(1_200)
def test_5000_payments_survive_killed_workers_killed_leaders_and_partitions(bank):
    bank.serve(["fastapi", "flask"], FILES["payments.py"])
    faults = [bank.kill_workers, bank.kill_leader, bank.kill_workers, bank.isolate_leader]
    bank.run(5_000, 2 * faults)
    bank.check()
    assert bank.retried["no response"] > 0
    assert bank.retried[409] > 0


@pytest.mark.tier("release")
def test_a_control_that_reads_outside_the_transaction_overdraws_an_account(bank):
    bank.serve(["fastapi", "flask"], CONTROL)
    bank.run(300)
    assert bank.lowest_balance() < 0
