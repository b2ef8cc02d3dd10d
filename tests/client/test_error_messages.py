"""Error messages say what happened and what to do."""

import asyncio
import pickle

import grpc
import pytest

from kvraft_client import (
    AsyncClient,
    NotApplied,
    Outcome,
    OutcomeUnknown,
    SessionIdentity,
    Unavailable,
    actions,
)
from tests.harness.waiting import eventually
from tests.support.client.fake_node import NO_QUORUM, bare, deny, lost

Code = grpc.StatusCode
LOST = bare(Code.UNAVAILABLE)
DOUBT = "leadership was lost after the command was proposed"
IN_DOUBT = pytest.mark.parametrize(
    "in_doubt",
    [deny(Code.UNAVAILABLE, "UNKNOWN_RESULT", "UNKNOWN", message=message) for message in (DOUBT,)],
)
EXPIRED = deny(Code.FAILED_PRECONDITION, "SESSION_EXPIRED", "UNKNOWN")
UNKNOWN = "outcome unknown: the request may or may not have been applied. "


@pytest.mark.usefixtures("few_tries")
def test_an_unknown_outcome_says_so_first_and_how_to_find_out(start, connect):
    """The last error alone (no majority) would read like NOT_APPLIED."""
    node = start()
    node.script["Update"] = [lost(LOST), *[NO_QUORUM] * 100]

    with pytest.raises(OutcomeUnknown) as raised:
        connect(node).update("n", actions.add(1))
    told = str(raised.value)
    assert told.startswith(UNKNOWN + "To find out: kv.outcome(error.identity). The cause: ")
    assert "NO_QUORUM" in told
    assert raised.value.identity == SessionIdentity(1, 1)
    assert str(pickle.loads(pickle.dumps(raised.value))) == told


@pytest.mark.parametrize("nobody_knows", ["without identity", "session ended"])
def test_without_a_request_id_the_error_says_to_read_the_data(start, connect, nobody_knows):
    node = start()
    node.script["Update"] = [lost(LOST), EXPIRED]
    kv = connect(node, exactly_once=nobody_knows == "session ended")

    with pytest.raises(OutcomeUnknown) as raised:
        kv.update("n", actions.add(1))
    assert str(raised.value).startswith(UNKNOWN + "Read the data before you try again. ")


@pytest.mark.usefixtures("few_tries")
@pytest.mark.parametrize("method", ["Get", "Open"])
@IN_DOUBT
def test_an_error_that_was_not_applied_never_reads_as_unknown(start, connect, method, in_doubt):
    """A read changes nothing, and a write whose session was not opened was never sent."""
    node = start()
    node.script[method] = [in_doubt] * 100
    kv = connect(node)

    with pytest.raises(NotApplied) as raised:
        kv.get("k") if method == "Get" else kv.put("k", "v")
    assert raised.value.outcome is Outcome.NOT_APPLIED
    assert "leadership was lost" in str(raised.value)
    assert "may" not in str(raised.value)
    assert "UNKNOWN" not in str(raised.value)


@pytest.mark.usefixtures("few_tries")
@IN_DOUBT
def test_an_unanswered_acquire_says_that_the_lock_is_not_held(start, connect, in_doubt):
    node = start()
    node.script["Acquire"] = [in_doubt] * 100
    kv = connect(node)

    with pytest.raises(Unavailable) as raised:
        kv.try_lock("job")
    assert str(raised.value).startswith("not acquired: leadership was lost")
    assert "may" not in str(raised.value)


def test_the_outcome_of_a_cancelled_call_can_be_requested(start):
    """`asyncio.timeout` says only that it took too long."""
    node = start()
    node.script["Put"] = [lost(node.hang)]

    async def main():
        async with AsyncClient(node.endpoint) as kv:
            waiting = asyncio.timeout(None)

            async def end_it():
                await eventually(lambda: node.named("Put"))
                waiting.reschedule(0.0)

            ending = asyncio.create_task(end_it())
            with pytest.raises(TimeoutError) as raised:
                async with waiting:
                    await kv.put("k", "v")
            await ending
            return raised.value.__context__

    cancelled = asyncio.run(main())
    assert cancelled.identity == SessionIdentity(1, 1)
    assert cancelled.__notes__ == [
        UNKNOWN + "To find out: kv.outcome(SessionIdentity(session_id=1, sequence=1))"
    ]


def test_a_delete_that_stops_half_way_says_how_far_it_got(start, connect):
    node = start()
    kv = connect(node)
    for number in range(8):
        kv.put(f"p/{number}", "v")
    too_many = deny(Code.INVALID_ARGUMENT, "TOO_MANY_ENTRIES")
    node.script["Delete"] = [too_many, lambda *_: None, deny(Code.INVALID_ARGUMENT, "INVALID")]

    with pytest.raises(NotApplied, match=r"\(3 keys were deleted before this error\)$"):
        kv.delete_prefix("p/")
