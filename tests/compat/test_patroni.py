"""Patroni fails over between two PostgreSQL servers, with kvraft's JSON gateway as its store."""

import re
import secrets
import tempfile
import threading
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.compat.access import Access
from tests.compat.leader_kills import in_background
from tests.compat.patroni_members import LOGIN, TTL_S, Member, replicate_a_row
from tests.compat.programs import LIMIT_S
from tests.harness import tools
from tests.harness.waiting import until
from tests.support.frameworks import postgres_programs
from tests.support.manual.guide import Page, Shell

ADMINISTRATOR = f"alice:{secrets.token_hex()}"
STORE_FAILURE = re.compile(r".*(?:demoting self because DCS|Error communicating with DCS).*")
FAILSAFE = "continue to run as a leader because failsafe mode is enabled"


@pytest.fixture(scope="session")
def programs():
    postgres_programs.programs()
    return tools.patroni()


@pytest.fixture
def access():
    return Access(
        [
            "user add {username}:{password}".format_map(LOGIN),
            "role add shop",
            "role grant-permission shop --prefix readwrite /service/shop/",
            "user grant-role patroni shop",
            f"user add {ADMINISTRATOR}",
            "user grant-role alice root",
        ]
    )


@pytest.fixture
def members(programs, store, access):
    """Two members that start at once. The test fails if both are ever primaries."""
    with ExitStack() as stack:
        # PostgreSQL's user may be unable to enter pytest's directory.
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvraft-patroni-")))
        folder.joinpath("password").write_text(secrets.token_hex())
        login = LOGIN if access.is_enabled else {}
        one, two = (Member(name, folder, programs, store, login) for name in ("one", "two"))
        for member in (one, two):
            member.start()
            stack.callback(lambda member=member: print(*member.log().splitlines()[-3:], sep="\n"))
            stack.callback(member.crash)
        is_over = threading.Event()

        def check_for_two_primaries():
            while not is_over.wait(0.3):
                assert not all(each.is_primary() for each in (one, two, one))

        with in_background(check_for_two_primaries, is_over):
            yield one, two


def seconds_to_take_over(successor, fault):
    started = time.monotonic()
    fault()
    until(successor.is_primary, LIMIT_S)
    return time.monotonic() - started


def change_the_password(shell, members):
    """Follow docs/patroni.md, and return the new password."""
    pause, change, resume = Page("patroni.md").take("Changing a password")
    shell.run(pause)
    password = (shell.folder / "patroni.password").read_text().strip()
    for file in (each.settings for each in members):
        file.write_text(file.read_text().replace(LOGIN["password"], password))
    shell.run(change, resume)
    return password


def start_again_without_keys(shell, primary, replica):
    """Follow docs/patroni.md, in a store whose leader key names a former primary."""
    until(lambda: not primary.would_start_paused(), LIMIT_S)
    for member in (replica, primary):
        member.process.terminate()
        member.process.wait(LIMIT_S)
    shell.run(f"kvraft put /service/shop/leader {replica.name}")
    shell.run(*Page("patroni.md").take("Restoring the store"))
    primary.start()
    until(primary.is_primary, LIMIT_S)
    replica.start()


def test_a_pair_survives_a_switchover_a_shutdown_and_a_crash(
    members, store, outage_lock, request, tmp_path
):
    """Patroni retries neither the write of a switchover request nor the deletion of its leader key.
    If its node dies just then, the switchover fails, or the replica waits for the lease to expire.
    """
    first = until(lambda: next(filter(Member.is_primary, members), None), LIMIT_S)
    (second,) = set(members) - {first}
    until(lambda: second.query("select 1"), LIMIT_S)
    replicate_a_row(first, second, 1)

    with outage_lock:
        first.control("switchover", "--leader", first.name, "--candidate", second.name, "--force")
    replicate_a_row(second, first, 2)

    with outage_lock:
        after_shutdown = seconds_to_take_over(first, second.process.terminate)
    second.process.wait(LIMIT_S)
    second.start()
    replicate_a_row(first, second, 3)

    after_crash = seconds_to_take_over(second, first.crash)
    first.start()
    replicate_a_row(second, first, 4)

    print(f"failover: {after_shutdown:.1f} s after a shutdown, {after_crash:.1f} s after a crash")
    assert after_shutdown < TTL_S - 5 < after_crash < TTL_S + 15
    assert [line for member in members for line in STORE_FAILURE.findall(member.log())] == []

    if request.node.callspec.params["store"] == "closed":  # one run of the manual is enough
        shell = Shell(tmp_path, {}, [tools.patroni(), tools.etcdctl().parent])
        shell.variables |= {
            "PATRONICTL_CONFIG_FILE": str(second.settings),
            "ETCDCTL_USER": ADMINISTRATOR,
            **dict.fromkeys(("ETCDCTL_ENDPOINTS", "KVRAFT_ENDPOINTS"), store.endpoints),
        }
        since = len(second.log())
        password = change_the_password(shell, members)
        replicate_a_row(second, first, 5)
        assert "demot" not in second.log()[since:].lower()

        shell.variables |= {"KVRAFT_USER": LOGIN["username"], "KVRAFT_PASSWORD": password}
        start_again_without_keys(shell, second, first)
        replicate_a_row(second, first, 6)


@pytest.mark.parametrize("store", ["open"], indirect=True)
def test_failsafe_mode_keeps_the_primary_when_an_outdated_node_returns_first(members, store):
    """The first node to return from an outage has missed a switchover, and names the old leader."""
    first = until(lambda: next(filter(Member.is_primary, members), None), LIMIT_S)
    (second,) = set(members) - {first}
    until(lambda: second.query("select 1"), LIMIT_S)
    first.control("edit-config", "--set", "failsafe_mode=true", "--force")
    replicate_a_row(first, second, 1)
    until(lambda: all(each.knows_failsafe_members(members) for each in members), LIMIT_S)

    outdated, *others = store
    outdated.kill()
    store.leader()
    first.control("switchover", "--leader", first.name, "--candidate", second.name, "--force")
    replicate_a_row(second, first, 2)

    def run_failsafe_cycles(count):
        wanted = second.log().count(FAILSAFE) + count

        def are_over():
            assert second.is_primary(), second.log()
            return second.log().count(FAILSAFE) >= wanted

        until(are_over, LIMIT_S)

    since = len(second.log())
    store.kill(others)
    run_failsafe_cycles(1)
    outdated.start()
    run_failsafe_cycles(4)
    assert second.query("select count(*) from t") == "2"

    store.start()
    replicate_a_row(second, first, 3)
    assert "demot" not in second.log()[since:].lower()
