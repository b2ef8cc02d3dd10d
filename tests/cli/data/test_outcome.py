"""Exit status 3, and `outcome`, which settles what it was."""

import json
import shlex
import time

import grpc
import pytest

from kvraft.v1 import session_pb2
from tests.support.client.fake_answers import UNKNOWN_RESULT
from tests.support.client.fake_node import bare, lost

pytestmark = pytest.mark.tier("slow")


def question(stderr):
    """The command that the line on stderr says to ask with."""
    return shlex.split(stderr.partition("to find out: kvraft ")[2].rstrip(")\n"))


@pytest.mark.usefixtures("few_tries")
@pytest.mark.parametrize(
    "identity",
    [[], ["--idempotency-key", "order 17"]],
    ids=["made-up", "given"],
)
def test_an_unknown_outcome_says_how_to_ask_and_the_answer_is_final(kvraft, node, identity):
    node.script["Put"] = [lost(UNKNOWN_RESULT)] * 200
    result = kvraft("put", "k", "v", *identity)
    node.script["Put"] = []

    assert (result.exit_code, result.stdout) == (3, "")
    assert result.stderr.startswith("kvraft: outcome unknown: leader lost")
    assert result.stderr.count("\n") == 1

    asked = kvraft(*question(result.stderr), "-o", "json")
    fate = json.loads(asked.stdout)

    assert asked.exit_code == 0
    assert (fate["outcome"], fate["revision"], fate["reply_omitted"]) == ("applied", 2, False)
    assert fate["result"]["value"] == "v"
    assert node.store.revision == 2
    assert kvraft(*question(result.stderr)).stdout == "applied, at revision 2\n"


@pytest.mark.usefixtures("few_tries")
def test_a_command_opens_no_session_and_prints_its_key(kvraft, node):
    node.script["Put"] = [UNKNOWN_RESULT] * 200
    asked = question(kvraft("put", "k", "v").stderr)
    kvraft("delete", "k")

    assert asked[:2] == ["outcome", "--idempotency-key"]
    keys = {each.identity.idempotency_key for each in node.named("Put")}
    assert keys == {asked[2].encode()}
    assert node.named("Open") == node.named("Close") == []


@pytest.mark.usefixtures("few_tries")
def test_the_question_goes_to_the_cluster_that_was_written_to(kvraft, node):
    """Another cluster would answer that it was never applied."""
    node.script["Put"] = [UNKNOWN_RESULT] * 200
    where = ["--endpoints", f"{node.endpoint},{node.endpoint}"]
    by_option = question(kvraft("put", "k", "v", *where).stderr)
    by_variable = question(kvraft("put", "k", "v").stderr)

    assert by_option[5:] == where
    assert by_variable[5:] == ["--endpoints", node.endpoint]  # it may be gone with the command


def test_a_request_id_that_the_store_does_not_know_is_invalidated(kvraft, node):
    words = ["outcome", "--idempotency-key", "late", "--sent-at", str(int(time.time()))]
    asked = kvraft(*words, "-o", "json")
    people = kvraft(*words)
    copy = kvraft("put", "k", "v", "--idempotency-key", "late")

    assert (asked.exit_code, json.loads(asked.stdout)) == (1, {"outcome": "never_applied"})
    assert (
        people.stdout
        == "never applied, and never will be: run the command again with a new idempotency key\n"
    )
    assert copy.exit_code == 1
    assert "ABANDONED" in copy.stderr
    assert node.store.revision == 1


@pytest.mark.usefixtures("few_tries")
def test_the_suggested_command_never_denies_a_forgotten_write(kvraft, node, monkeypatch):
    node.script["Put"] = [lost(UNKNOWN_RESULT)] * 200
    words = question(kvraft("put", "k", "v").stderr)
    node.store.advance(660)
    monkeypatch.setattr("kvraft_client._sync.mutations.wall_time", lambda: time.time() + 660)

    for asked in kvraft(*words), kvraft(*words[:3]):
        assert (asked.exit_code, asked.stdout) == (3, "")
        assert "read the data before you retry" in asked.stderr
    assert "--sent-at" in asked.stderr


def test_the_outcome_stays_unknown_after_the_session_has_ended(kvraft):
    asked = kvraft("outcome", "--session", "77", "--sequence", "1")

    assert asked.exit_code == 3
    assert "SESSION_EXPIRED" in asked.stderr
    assert "read the data before you retry" in asked.stderr


@pytest.mark.usefixtures("few_tries")
def test_an_unanswered_question_can_be_asked_again(kvraft, node):
    node.script["Resolve"] = [UNKNOWN_RESULT] * 200
    words = ["outcome", "--session", "7", "--sequence", "2"]
    asked = kvraft(*words)

    assert asked.exit_code == 3
    assert question(asked.stderr) == [*words, "--endpoints", node.endpoint]


def test_a_condition_that_was_false_has_its_own_status(kvraft, node):
    kvraft("put", "k", "5")
    kvraft("put", "k", "v", "--if", "value > 7", "--idempotency-key", "one")
    asked = kvraft("outcome", "--idempotency-key", "one", "-o", "json")
    people = kvraft("outcome", "--idempotency-key", "one")
    fate = json.loads(asked.stdout)

    assert asked.exit_code == people.exit_code == 2
    assert (fate["outcome"], fate["reason"]) == ("refused", "CONDITION")
    assert (fate["unmet"]["clause"], fate["unmet"]["text"]) == (0, None)
    assert people.stdout.startswith("not applied: clause 0 was false [CONDITION]\n")
    assert " 5 " in people.stdout


def test_a_stored_refusal_is_printed_with_its_reason(kvraft, node):
    refused = session_pb2.RefusedReply(reason="INVARIANT", message="at least 0")

    def answer(request, context):
        return session_pb2.ResolveResponse(header=node.header(), answered=True, refused=refused)

    node.script["Resolve"] = [answer, answer]
    people = kvraft("outcome", "--idempotency-key", "one")
    program = kvraft("outcome", "--idempotency-key", "one", "-o", "json")

    assert people.exit_code == program.exit_code == 1
    assert people.stdout == "not applied: at least 0 [INVARIANT]\n"
    assert json.loads(program.stdout)["reason"] == "INVARIANT"


@pytest.mark.parametrize(
    ("words", "result"),
    [
        (("update", "k", "value += 2"), "2"),
        (("cas", "k", "v", "--expect-absent"), "v"),
    ],
    ids=lambda given: given[0],
)
def test_the_result_is_printed_as_the_command_would_have(kvraft, words, result):
    printed = json.loads(kvraft(*words, "--idempotency-key", "one", "-o", "json").stdout)
    fate = json.loads(kvraft("outcome", "--idempotency-key", "one", "-o", "json").stdout)

    assert fate["result"] == printed
    assert fate["result"]["entry"]["value"] == result


def test_the_outcome_of_a_delete_and_of_a_transaction(kvraft):
    kvraft("put", "k", "v")
    kvraft("delete", "k", "--idempotency-key", "one")
    done = kvraft("txn", "--then", "put k v", "--idempotency-key", "two", "-o", "json")

    def result(key):
        shown = kvraft("outcome", "--idempotency-key", key, "-o", "json").stdout
        return json.loads(shown)["result"]

    assert result("one") == {"deleted": 1}
    assert result("two") == json.loads(done.stdout)


def test_a_lost_answer_to_a_repeatable_request_is_not_unknown(kvraft, node):
    node.script["Put"] = [lost(bare(grpc.StatusCode.UNAVAILABLE))]
    result = kvraft("put", "k", "v", "-o", "json")

    assert (result.exit_code, json.loads(result.stdout)["version"]) == (0, 1)
    assert len(node.named("Put")) == 2
