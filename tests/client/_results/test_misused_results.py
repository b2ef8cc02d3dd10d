"""What is true, late, detached or elsewhere than a reader of the line would think."""

import asyncio
import warnings
from datetime import timedelta
from functools import partial, reduce
from math import inf
from pathlib import Path

import pytest

from kvraft.v1 import cluster_pb2
from kvraft_client import (
    Applied,
    AsyncClient,
    Client,
    DeleteResult,
    Entry,
    InvalidRequest,
    InvariantViolated,
    ListResult,
    LiteralPrefix,
    MisleadingUse,
    NeverApplied,
    NodeHash,
    NodeStatus,
    Refused,
    StateHash,
    UpdateResult,
    WrongType,
    actions,
    conditions,
    operations,
)
from kvraft_client._process.backup_files import SnapshotFile
from kvraft_client.recipes import (
    Accounts,
    DailyJob,
    Outbox,
    Partitions,
    Queue,
    Quota,
    RateLimiter,
    Seats,
    TokenPool,
)

pytestmark = pytest.mark.tier("slow")


def entry(value):
    return Entry(b"k", value, 1, 2, 2)


# -- true


@pytest.mark.parametrize(
    "result",
    [
        UpdateResult(entry(b"v"), entry(b"v")),
        DeleteResult(0),
        ListResult((), more=False),
        NeverApplied(),
        Refused("CONDITION", "false"),
        StateHash((), ("n3",)),
        StateHash((NodeHash("a", 1, 1, "x"), NodeHash("b", 1, 1, "y")), ()),
        NodeStatus("h:1", error="UNAVAILABLE"),
    ],
    ids=lambda given: type(given).__name__,
)
def test_a_result_without_success_is_false(result):
    assert not result


def test_a_listing_has_no_truth_value(store, connect):
    with pytest.raises(TypeError, match=r"kv\.count"):
        bool(connect(store).kv.list("p/"))


def test_a_result_with_success_is_true():
    assert entry(b"")  # as of a marker
    assert UpdateResult(entry(b"v"), None)
    assert DeleteResult(1)
    assert ListResult((entry(b"v"),), more=False)
    assert Applied(None, 7)
    assert StateHash((NodeHash("a", 1, 1, "x"),), ())
    assert NodeStatus("h:1")


def test_an_entry_equals_its_value(kv):
    kv.put("seat", "free")
    seat = kv.get("seat")

    assert seat == b"free"
    assert seat == "free"
    assert seat != b"taken"
    assert seat == kv.get("seat")
    assert seat != entry(b"free")
    assert len({seat, kv.get("seat")}) == 1
    assert seat != 5


def test_an_entry_equals_its_value_in_any_buffer(kv):
    kv.put("n", "5")
    assert kv.get("n") == bytearray(b"5")
    assert kv.get("n") == memoryview(b"5")
    assert kv.get("n") != 5


def test_a_text_that_was_cut_inside_a_character_is_refused_and_equals_nothing(kv):
    """As from a program that cut it by UTF-16 units."""
    cut = "\ud83d"
    with pytest.raises(UnicodeEncodeError, match="lone surrogate"):
        kv.put("k", cut)
    assert kv.put("k", "\udcff").value == b"\xff"  # from a file name
    assert kv.get("k") != cut


def test_numbers_are_not_compared_as_text_in_silence(kv):
    kv.put("k", "7")
    with pytest.raises(WrongType):
        kv.put("k", "v", when=conditions.value("k") >= "1000")


def test_a_json_pointer_has_no_brackets():
    for make in (partial(actions.json_set, value=1), partial(conditions.json, "k")):
        with pytest.raises(InvalidRequest, match="write '/a/0'"):
            make(pointer="/a[0]")
        with pytest.raises(TypeError, match="a JSON pointer must be a str such as '/a/0', not int"):
            make(pointer=0)
    assert conditions.exists("k", None) == conditions.exists("k")


def test_a_watch_of_nothing_says_so(kv):
    with pytest.raises(InvalidRequest, match="never deliver an event"):
        kv.watch("k", puts=False, deletes=False)
    for range_ in ("ab", ("a",)):
        with pytest.raises(TypeError, match=r"range must be a pair \(start, end\)"):
            kv.watch(range=range_)


def test_a_modify_that_wrote_nothing_is_no_yes(kv):
    assert kv.modify("k", lambda _: "v")
    assert not kv.modify("k", lambda _: None)


def test_an_event_is_true_once_it_is_set(kv):
    with kv.lock("job") as lock:
        assert not lock.lost
    assert lock.lost


def test_an_event_of_a_task_is_true_once_it_is_set(store):
    async def main():
        async with AsyncClient(store.endpoints) as kv:
            async with kv.lock("job") as lock:
                assert not lock.lost
            assert lock.lost

    asyncio.run(main())


@pytest.mark.parametrize(
    ("call", "meant"),
    [
        (lambda kv: kv.try_lock("job", shared="false").release(), "shared='false' would mean True"),
        (lambda kv: kv.watch("k", deletes=None).close(), "deletes=None would mean False"),
        (lambda kv: Client("h:1", exactly_once=None), "exactly_once=None would mean False"),
        (lambda kv: kv.once("job", key="1", retry="no"), "retry='no' would mean True"),
        (lambda kv: kv.try_cas("k", "v", expect_absent="0"), "expect_absent='0' would mean True"),
    ],
    ids=["text", "None", "client", "job", "swap"],
)
def test_a_switch_that_is_no_bool_says_what_it_means(kv, call, meant):
    with pytest.raises(TypeError, match=meant):
        call(kv)
    kv.try_lock("job", shared="1").release()  # as from an environment variable


def test_a_check_that_passes_is_true(kv):
    """Otherwise `while lock.check():` would never run."""
    with kv.lock("job") as lock, kv.lease(ttl=5) as lease:
        assert lock.check()
        assert lease.check()


def test_a_service_that_stops_before_its_work_began_gets_no_warning(kv):
    kv.lock("job").release()
    kv.election("job").resign()


def test_a_text_that_shows_bytes_is_a_text(kv):
    kv.put("cmd:b'x'", "user/b'1'/name")
    kv.put("it's bob's", "b'")
    kv.put(b"b'1'", "v")


# -- late


def test_an_invalid_listing_raises_at_the_call(kv):
    with pytest.raises(InvalidRequest):
        kv.list("a", start="b")


def test_a_transaction_without_a_block_refuses_writes(store, connect):
    t = connect(store).kv.transaction()
    for write in partial(t.put, value="v"), t.delete, lambda key: t.update(key, actions.add(1)):
        with pytest.raises(InvalidRequest, match=r"with kv\.transaction"):
            write("k")


async def _later(*_):
    """Run only if somebody awaits it."""


@pytest.mark.filterwarnings("ignore:coroutine")
def test_work_that_has_not_run_is_not_marked_as_done(kv):
    outbox = Outbox(kv, "mail")
    kv.txn(then=[outbox.message(b"hello")])

    with pytest.raises(TypeError, match="body did not run"):
        outbox.drain(_later)
    with pytest.raises(TypeError, match="body did not run"):
        DailyJob(kv, "report", retry=True).run("2026-12-20", _later)

    assert [each.value for each in outbox.pending()] == [b"hello"]
    assert DailyJob(kv, "report", retry=True).run("2026-12-20", lambda _: None)


@pytest.mark.parametrize("number", [2.5, 2.0, True, None, "two"])
def test_opening_a_recipe_requires_an_integer(kv, number):
    for opening in (
        Seats(kv, "show").open,
        Quota(kv, "calls", "eu", chunk=1).open,
        partial(Accounts(kv, "bank").open, "ann"),
    ):
        with pytest.raises(InvalidRequest, match="must be an integer, not"):
            opening(number)
    assert Seats(kv, "show").open("2")
    assert Seats(kv, "show").free() == 2


def test_a_text_is_no_list_of_tokens(kv):
    with pytest.raises(TypeError, match="a list of strings, not a single string"):
        TokenPool(kv, "vouchers").mint("V-17")


# -- one key, and all under it


@pytest.mark.parametrize(
    "call",
    [
        lambda kv, prefix: list(kv.list(prefix)),
        lambda kv, prefix: kv.count(prefix),
        lambda kv, prefix: kv.delete_prefix(prefix),
        lambda kv, prefix: kv.watch(prefix=prefix).close(),
        lambda kv, prefix: kv.guard(prefix, lock="job"),
        lambda kv, prefix: kv.set_invariant(prefix=prefix, minimum=0),
        lambda kv, prefix: kv.access.set_quota(prefix, max_keys=1),
        lambda kv, prefix: list(kv.list_locks(prefix)),
        lambda kv, prefix: kv.run_transaction(lambda t: (t.list(prefix), t.put("k", ""))),
        lambda kv, prefix: kv.txn(when=t"count({prefix}) = 0"),
        lambda _, prefix: operations.list(prefix),
        lambda _, prefix: conditions.count(prefix),
    ],
)
def test_a_prefix_ends_in_a_star_only_on_purpose(kv, call):
    with pytest.raises(InvalidRequest, match=r"wildcards.*: write 'job/'.*LiteralPrefix"):
        call(kv, "job/*")
    call(kv, LiteralPrefix("job/*"))


def test_rules_with_a_literal_star_can_be_listed_and_removed(kv):
    kv.guard(LiteralPrefix("a*"), lock="job")
    kv.set_invariant(prefix=LiteralPrefix("b*"), minimum=0)
    with pytest.raises(InvariantViolated):
        kv.put("b*1", "-1")

    (guard,), (invariant,) = kv.guards(), kv.invariants()
    kv.unguard(guard.prefix)
    kv.remove_invariant(prefix=invariant.key)

    assert (kv.guards(), kv.invariants()) == ([], [])


@pytest.mark.parametrize(
    ("wrap", "inner", "use"),
    [
        (lambda it: [it], 1, partial(actions.json_set, "/a")),
        (lambda it: operations.txn(orelse=[it]), operations.get("k"), str),
    ],
    ids=["json", "txn"],
)
def test_input_that_is_nested_too_deeply_is_invalid(wrap, inner, use):
    with pytest.raises(InvalidRequest, match="deep"):
        use(reduce(lambda it, _: wrap(it), range(5_000), inner))


def test_a_key_that_ends_in_a_slash_is_a_key(kv):
    kv.put("done/", "v")
    assert kv.delete("done/")
    assert not kv.delete("done/")  # by another worker, say
    kv.watch("done/").close()


# -- how long


@pytest.mark.parametrize(
    "call",
    [
        lambda kv: kv.put("k", "v", ttl=30_000),
        lambda kv: kv.get("k", timeout=5_000),
        lambda kv: kv.lease(ttl=10_000.0),
        lambda kv: kv.try_lock("job", ttl=10_000).release(),
        lambda kv: kv.lock("job", wait=2_000).acquire().release(),
    ],
    ids=["ttl", "timeout", "lease", "lock", "wait"],
)
def test_milliseconds_are_taken_for_seconds_but_not_in_silence(kv, call):
    with pytest.warns(MisleadingUse, match="not in milliseconds"):
        call(kv)


@pytest.mark.parametrize("ttl", [1, 60, 900, 3_600, 18_000, 86_400])
def test_seconds_are_seconds(kv, ttl):
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        kv.put("k", "v", ttl=ttl)


@pytest.mark.parametrize(
    "call",
    [
        lambda kv, time: kv.put("k", "v", ttl=time, timeout=time),
        lambda kv, time: kv.lease(ttl=time),
        lambda kv, time: kv.lock("job", ttl=time, wait=time, max_hold=time).acquire().release(),
        lambda kv, time: kv.modify("k", lambda _: "v", timeout=time),
        lambda kv, time: kv.get("k", consistency="serializable", max_age=time),
    ],
    ids=["put", "lease", "lock", "modify", "max_age"],
)
def test_a_timedelta_is_not_suspected_of_being_milliseconds(kv, call):
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        call(kv, timedelta(minutes=50))
    with pytest.warns(MisleadingUse, match="not in milliseconds"):
        call(kv, 3_000)


def test_the_durations_that_recipes_compute_are_not_suspected(kv):
    queue = Queue(kv, "queue", pause=timedelta(minutes=50))
    queue.add(b"fails")

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        queue.work(lambda _: 1 / 0)
        RateLimiter(kv, "rate", limit=1, window=timedelta(minutes=50)).take()
        with Partitions(kv, "parts", 1, ttl=timedelta(minutes=50)):
            pass

    assert caught == []


def test_as_long_as_it_takes_is_no_number_of_milliseconds(kv):
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        kv.get("k", timeout=1e9)  # the largest that there is
        with kv.lock("job", timeout=5, wait=inf):
            pass


def test_a_moment_is_no_duration(kv):
    then = 1_800_000_000.5
    for call in (lambda: kv.put("k", "v", ttl=then), lambda: kv.get("k", timeout=then)):
        with pytest.raises(InvalidRequest, match=r"subtract time\.time\(\)"):
            call()
    with pytest.warns(MisleadingUse, match=r"subtract time\.time\(\)"), kv.lock("a", wait=then):
        pass
    with kv.lock("a", wait=2**31 - 1):  # forever, in some programs
        pass


def test_the_timeout_of_a_lock_is_not_how_long_it_waits(kv):
    with pytest.raises(InvalidRequest, match="write wait=5"):
        kv.lock("job", timeout=5)


# -- where a backup goes


def save(path):
    file = SnapshotFile(path)
    file.write(cluster_pb2.SnapshotResponse(index=1, revision=1, total_bytes=1, chunk=b"x"))
    return file.commit()


def test_a_backup_goes_where_a_link_leads(tmp_path: Path) -> None:
    """The link usually leads to another disk, on which the backup must be."""
    (tmp_path / "other").mkdir()
    (tmp_path / "latest").symlink_to(tmp_path / "other" / "today")

    assert save(tmp_path / "latest").path == str(tmp_path / "latest")
    assert (tmp_path / "latest").is_symlink()
    assert (tmp_path / "other" / "today").read_bytes() == b"x"


def test_a_backup_into_a_folder_that_is_not_there_is_no_file_of_its_name(tmp_path: Path) -> None:
    with pytest.raises(InvalidRequest, match="names a directory"):
        save(f"{tmp_path}/backups/")
    assert list(tmp_path.iterdir()) == []


def test_a_backup_without_a_name_is_refused_as_such() -> None:
    """From a variable that is not set."""
    with pytest.raises(InvalidRequest, match="path is empty"):
        save("")


def test_a_backup_that_never_began_leaves_no_file(kv, tmp_path):
    with pytest.raises(TypeError, match="timeout"):
        kv.snapshot(tmp_path / "backup", timeout="5")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    "create",
    [lambda kv: kv.list_locks(), lambda kv: kv.leases.list(), lambda _: conditions.value("k")],
    ids=["locks", "leases", "place"],
)
def test_an_unevaluated_object_has_no_truth_value(store, connect, create):
    with pytest.raises(TypeError, match=r"no truth value|only the store knows"):
        bool(create(connect(store).kv))


def test_a_history_is_true_if_it_has_changes(kv):
    kv.put("k", "v")
    assert (bool(kv.history("k")), bool(kv.history("other"))) == (True, False)


def test_the_key_of_an_invariant_is_no_pattern(kv):
    with pytest.raises(InvalidRequest, match="write prefix='stock/'"):
        kv.set_invariant("stock/*", minimum=0)

    kv.set_invariant(LiteralPrefix("stock/*"), minimum=0)
    with pytest.raises(InvariantViolated):
        kv.put("stock/*", "-1")
    kv.remove_invariant("stock/*")
    assert kv.invariants() == []
