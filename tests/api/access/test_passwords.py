"""Passwords are hashed off the event loop, and guessing is slow without locking anybody out."""

import asyncio
import itertools
import threading
import time

import pytest
import pytest_asyncio

from kvraft.api.access import passwords
from kvraft.api.access.passwords import Passwords, source_of
from kvraft.api.common.errors import CallError
from kvraft.core.format.access_commands import token_digest
from kvraft.core.format.commands import Reason
from tests.harness.waiting import LIMIT_S, eventually
from tests.support.nodes.cheap_passwords import CHEAP
from tests.support.steady_calls import most_overtaken

pytestmark = [pytest.mark.tier("slow"), pytest.mark.asyncio]

HOME, ELSEWHERE = "192.0.2.1:5000", "192.0.2.2:5000"
PATIENT_S = 60


class Bench:
    """A `Passwords` with a cheap hash, whose hashes and delays a test can see and hold back."""

    def __init__(self, monkeypatch):
        self.passwords, self.hashes, self.delays = Passwords(CHEAP), [], []
        self.may_hash, self._delays_end = threading.Event(), asyncio.Semaphore(0)
        self.may_hash.set()
        self.holds_delays, self.new_hosts = False, itertools.count(1)
        derive, loop_thread = passwords.derive_token, threading.get_ident()

        def observed(password, salt):
            self.hashes.append((password, salt[: len(CHEAP)], threading.get_ident() == loop_thread))
            assert self.may_hash.wait(PATIENT_S)
            return derive(password, salt)

        async def delay(seconds):
            self.delays.append(seconds)
            if self.holds_delays:
                await self._delays_end.acquire()

        monkeypatch.setattr(passwords, "derive_token", observed)
        monkeypatch.setattr(passwords, "sleep", delay)

    def end_delay(self):
        self._delays_end.release()

    def login(self, password, caller=HOME, name="ann", wait_s=PATIENT_S):
        stored = self.stored if name == "ann" else None
        return asyncio.create_task(self.passwords.verify(caller, name, password, stored, wait_s))

    async def start_a_delay(self, caller, name="ann"):
        """Fail until a failure is being delayed, and return that login."""
        for _ in range(passwords.FREE_FAILURES):
            await self.login("guess", caller, name)
        self.holds_delays = True
        delayed = self.login("guess", caller, name)
        await eventually(lambda: self.delays)
        return delayed


@pytest_asyncio.fixture
async def bench(monkeypatch):
    bench = Bench(monkeypatch)
    bench.stored = await Passwords(CHEAP).hash("right")
    bench.hashes.clear()
    yield bench
    bench.may_hash.set()
    for _ in bench.delays:
        bench.end_delay()


async def test_another_node_derives_the_same_token_at_the_stored_cost(bench):
    token = await bench.login("right")

    assert token_digest(token) == bench.stored.digest
    assert await Passwords().verify(HOME, "ann", "right", bench.stored, PATIENT_S) == token
    assert (await bench.passwords.hash("right")).digest != bench.stored.digest


@pytest.mark.parametrize("wrong", ["", "Right", "right ", "right" + "x" * 5_000])
async def test_a_wrong_password_gives_no_token(bench, wrong):
    assert await bench.login("right")
    assert await bench.login(wrong) is None


async def test_the_stored_digest_and_the_token_are_no_passwords(bench):
    token = await bench.login("right")

    assert await bench.login(token.decode()) is None
    assert await bench.login(bench.stored.digest.hex()) is None


@pytest.mark.parametrize("password", ["", "x" * 1_025])
async def test_an_unusable_new_password_is_refused_without_being_repeated(bench, password):
    with pytest.raises(CallError) as raised:
        await bench.passwords.hash(password)

    assert raised.value.reason is Reason.INVALID
    assert "xxx" not in raised.value.message


async def test_a_password_is_not_padded_with_zeros(bench):
    assert await bench.login("right\0") is None


async def test_a_burst_of_logins_needs_one_hash_on_another_thread(bench):
    tokens = await asyncio.gather(*(bench.login("right") for _ in range(200)))

    assert len(set(tokens)) == 1
    assert tokens[0]
    assert [is_on_loop for *_, is_on_loop in bench.hashes] == [False]


async def test_a_remembered_password_ends_with_a_new_one(bench):
    assert await bench.login("right")
    bench.stored = await bench.passwords.hash("new")

    assert await bench.login("right") is None
    bench.hashes.clear()
    assert await bench.login("new")
    assert bench.hashes == []


async def test_an_unknown_name_costs_the_same_hashes_and_delays(bench):
    for _ in range(9):
        assert await bench.login("guess") is None
    known = bench.hashes[:], bench.delays[:]
    del bench.hashes[:], bench.delays[:]
    for _ in range(9):
        assert await bench.login("guess", ELSEWHERE, "nobody") is None

    assert (bench.hashes, bench.delays) == known
    assert bench.delays == [0.125, 0.25, 0.5, 1, 1, 1]


async def test_failures_add_up_by_name_and_by_address(bench):
    for number in range(4):
        await bench.login("guess", f"198.51.100.{number}:1")
    assert bench.delays == [0.125]

    for number in range(4):
        await bench.login("guess", f"192.0.2.9:{number}", f"user{number}")
    assert bench.delays == [0.125, 0.125]


async def test_failures_are_forgotten(bench, monkeypatch):
    for _ in range(passwords.FREE_FAILURES):
        await bench.login("guess")
    later = time.monotonic() + passwords.FORGET_S
    monkeypatch.setattr(passwords, "monotonic", lambda: later)
    await bench.login("guess")

    assert bench.delays == []


async def test_guesses_from_elsewhere_do_not_delay_the_user(bench):
    await bench.start_a_delay(ELSEWHERE)

    assert await bench.login("right")


async def test_guesses_at_other_names_do_not_delay_a_user_at_the_same_address(bench):
    assert await bench.login("right")
    await bench.start_a_delay(HOME, "nobody")

    assert await bench.login("right")


async def test_a_user_overtakes_the_guesses_at_its_name_from_its_own_address(bench):
    await bench.start_a_delay(HOME)
    guesses = [bench.login("guess") for _ in range(passwords.QUEUED_LOGINS)]
    user = bench.login("right")
    with pytest.raises(CallError):  # the queue is full, so the oldest guess is dropped
        await guesses[0]
    bench.end_delay()

    assert await user
    assert not any(guess.done() for guess in guesses[1:])
    for guess in guesses:
        guess.cancel()


async def test_hanging_up_does_not_make_the_remembered_password_quick_to_guess(bench):
    assert await bench.login("right")
    (await bench.start_a_delay(HOME)).cancel()

    with pytest.raises(CallError) as raised:
        await bench.login("right", wait_s=0.02)
    assert raised.value.reason is Reason.OVERLOAD


async def hold_the_hasher(bench):
    """Start a first guess whose hash waits for `bench.may_hash`, and return that login."""
    bench.may_hash.clear()
    bench.hashes.clear()
    running = bench.login("first", f"203.0.113.{next(bench.new_hosts)}:1", "nobody")
    await eventually(lambda: bench.hashes)
    return running


async def order_of_hashes(bench, *logins):
    """Queue logins behind a running hash, and return their passwords in the order of hashing."""
    tasks = [await hold_the_hasher(bench)]
    for password, caller in logins:
        tasks.append(bench.login(password, caller))
        await asyncio.sleep(0)
    await eventually(lambda: len(bench.passwords._hasher._jobs) == len(logins))
    bench.may_hash.set()
    await asyncio.gather(*tasks)
    return [password.decode() for password, *_ in bench.hashes[1:]]


def guesses_from(pattern, count=100):
    return [("guess", pattern.format(number)) for number in range(count)]


async def test_hashes_run_one_at_a_time_and_a_remembered_password_needs_none(bench):
    assert await bench.login("right")
    running = await hold_the_hasher(bench)
    queued = [bench.login(*each) for each in guesses_from("198.51.100.{}:1")]

    assert await bench.login("right")
    assert len(bench.hashes) == 1
    bench.may_hash.set()
    assert set(await asyncio.gather(running, *queued)) == {None}


async def test_one_first_login_is_hashed_beside_a_repeated_guess(bench):
    guesser = "198.51.100.1:1"
    for caller in guesser, ELSEWHERE:
        await bench.login("guess", caller)
    bench.may_hash.clear()
    bench.hashes.clear()
    logins = []
    for each in ("running", guesser), ("guess", ELSEWHERE), ("right", HOME), ("late", "10.0.0.1:1"):
        logins.append(bench.login(*each))
        await eventually(
            lambda: len(bench.hashes) + len(bench.passwords._hasher._jobs) == len(logins)
        )

    assert [password for password, *_ in bench.hashes] == [b"running", b"right"]
    bench.may_hash.set()
    assert [bool(each) for each in await asyncio.gather(*logins)] == [False, False, True, False]


async def test_a_waiting_first_login_starts_with_a_guess_that_outranks_it(bench, monkeypatch):
    monkeypatch.setattr(passwords, "PENALTY_S", 0)
    await bench.login("guess", ELSEWHERE)
    running = await hold_the_hasher(bench)
    logins = bench.login("right"), bench.login("guess", ELSEWHERE)
    await eventually(lambda: len(bench.passwords._hasher._jobs) == 2)
    together = threading.Barrier(2, timeout=LIMIT_S)
    monkeypatch.setattr(passwords, "derive_token", lambda *_: b"%d" % together.wait())
    bench.may_hash.set()

    assert await asyncio.gather(running, *logins) == [None] * 3


async def test_a_first_login_overtakes_the_first_guesses_of_many_addresses(bench):
    order = await order_of_hashes(bench, *guesses_from("10.{}.0.1:1"), ("right", HOME))

    assert order[0] == "right"


async def test_a_first_login_stays_ahead_of_addresses_that_have_guessed_before(bench):
    guesses = guesses_from("10.{}.0.1:1")
    await order_of_hashes(bench, *guesses)

    assert (await order_of_hashes(bench, ("right", HOME), *guesses))[0] == "right"


@pytest.mark.parametrize("network", ["198.51.100.{}:1", "[2001:db8:0:{}::1]:1"])
async def test_a_first_login_stays_ahead_of_new_addresses_of_one_network(bench, network):
    assert (await order_of_hashes(bench, ("right", HOME), *guesses_from(network)))[0] == "right"


async def test_abandoned_guesses_cost_no_hash_but_count_against_their_addresses(bench, monkeypatch):
    monkeypatch.setattr(passwords, "ABANDONED_S", 0)
    guesses = guesses_from("10.{}.0.1:1")
    running = await hold_the_hasher(bench)
    abandoned = [bench.login(*each, wait_s=0.01) for each in guesses]
    await asyncio.gather(*abandoned, return_exceptions=True)
    await eventually(lambda: len(bench.delays) == len(guesses))
    bench.may_hash.set()
    await running

    assert len(bench.hashes) == 1
    assert (await order_of_hashes(bench, ("right", HOME), *guesses))[0] == "right"


async def test_a_login_stays_queued_while_its_client_times_out_and_retries(bench):
    running = await hold_the_hasher(bench)
    guesses = [bench.login(*each) for each in guesses_from("10.{}.0.1:1") * 2]
    for _ in range(5):
        with pytest.raises(CallError):
            await bench.login("right", wait_s=0.001)
    bench.may_hash.set()
    await asyncio.gather(running, *guesses)

    assert bench.hashes[1][0] == b"right"


async def test_the_logins_of_one_user_at_many_addresses_need_one_hash(bench):
    logins = [("right", caller) for _, caller in guesses_from("10.{}.0.1:1")]

    assert await order_of_hashes(bench, *logins) == ["right"]


async def test_newer_logins_do_not_starve_the_oldest_in_the_hashing_queue(bench):
    order = await order_of_hashes(bench, ("right", HOME), *guesses_from("10.{}.0.1:1", 20))

    assert order.index("right") <= passwords.OVERTAKERS


async def test_newer_logins_from_its_address_do_not_starve_the_oldest(bench):
    await bench.start_a_delay(HOME)
    user, guesses = bench.login("right"), [bench.login("guess") for _ in range(20)]
    await asyncio.sleep(0)
    for _ in range(passwords.OVERTAKERS + 1):
        bench.end_delay()

    assert await user
    for guess in guesses:
        guess.cancel()


@pytest.mark.parametrize("address", [HOME, "10.{}.0.1:1"], ids=["one address", "hashing queue"])
async def test_steady_logins_overtake_a_waiting_login_only_a_few_times(bench, address):
    """The oldest login gets one of every four turns."""
    callers = 5

    async def guess():
        assert await bench.login("guess", address.format(next(bench.new_hosts))) is None

    assert callers - 1 <= await most_overtaken([guess] * callers, 60) < 4 * callers


async def test_a_new_password_overtakes_all_logins(bench):
    running = await hold_the_hasher(bench)
    changing = asyncio.create_task(bench.passwords.hash("new"))
    guesses = [bench.login(*each) for each in guesses_from("10.{}.0.1:1")]
    await eventually(lambda: len(bench.passwords._hasher._jobs) > len(guesses))
    bench.may_hash.set()
    await asyncio.gather(running, changing, *guesses)

    assert bench.hashes[1][0] == b"new"


@pytest.mark.parametrize(
    "callers",
    [
        ("192.0.2.1:1", "ipv4:192.0.2.1:2", "::ffff:192.0.2.1:3"),
        ("2001:db8::1:1", "ipv6:%5B2001:db8::2%5D:2", "[2001:db8::3]:3"),
    ],
)
async def test_a_source_is_an_address_or_an_ipv6_network(callers):
    (source,) = set(map(source_of, callers))

    assert source not in (source_of(ELSEWHERE), source_of("2001:db8:0:1::1:1"))


async def test_the_connections_of_one_host_share_one_cached_source():
    sources = [source_of(f"192.0.2.1:{port}") for port in range(1, 100)]

    assert all(each is sources[0] for each in sources)
