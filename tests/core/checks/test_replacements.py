"""Replacements and removed members, as a configuration records them."""

from dataclasses import replace

import pytest

from kvraft.core.checks.members import (
    REMOVALS_KEPT,
    admitted,
    by_name,
    dropped,
    promoted,
    replacing,
    with_history,
    with_learners,
    without,
)
from kvraft.core.format.commands import (
    EXTENDED_CONFIGURATION,
    Configure,
    Peer,
    Reason,
    Removal,
    Replacement,
)
from kvraft.core.format.encoding import decode_command, encode_command, version_of
from kvraft.core.format.layouts import U32, CodecError
from tests.support.core.states import apply, bootstrapped, digest, encoding, loaded

THREE = Configure(4, tuple(Peer(f"n{number}", f"h:{number}") for number in (1, 2, 3)))
STARTED = replacing(THREE, "n3", "n4", "h:4")
HALF_DONE = with_history(STARTED, dropped(STARTED, "n3"))
DONE = with_history(HALF_DONE, promoted(HALF_DONE, "n4"))


def test_a_replacement_is_kept_until_both_steps_are_taken():
    both_vote = with_history(STARTED, promoted(STARTED, "n4"))
    other_order = with_history(both_vote, dropped(both_vote, "n3"))

    assert by_name(STARTED)["n4"].is_learner
    for each in (STARTED, HALF_DONE, both_vote):
        assert each.replacements == (Replacement("n3", "n4", "h:4"),)
    assert (DONE.replacements, DONE.removals) == ((), (Removal("n3", "n4"),))
    assert other_order == DONE


@pytest.mark.parametrize("present", [STARTED, HALF_DONE, DONE], ids=["started", "half", "done"])
def test_a_repeated_replacement_changes_nothing_and_a_mistyped_one_is_refused(present):
    assert replacing(present, "n3", "n4", "h:4") is present
    assert replacing(present, "n33", "n4", "h:4").reason is Reason.MEMBER_UNKNOWN


@pytest.mark.parametrize(
    ("present", "request_", "told"),
    [
        (STARTED, ("n3", "n5", "h:5"), "n3 is already being replaced by n4"),
        (HALF_DONE, ("n3", "n5", "h:5"), "n3 is already being replaced by n4"),
        (DONE, ("n3", "n5", "h:5"), "n3 was already replaced by n4"),
        (DONE, ("n3", "n2", "h:2"), "n3 was already replaced by n4"),
        (STARTED, ("n3", "n4", "h:44"), "run `kvraft member remove n4`"),
        (STARTED, ("n2", "n4", "h:4"), "n3 is already being replaced by n4"),
        (DONE, ("n2", "n4", "h:4"), "n4 has already replaced n3"),
        (THREE, ("n3", "n4", "h:2"), "already the address of n2"),
        (THREE, ("n3", "n2", "h:3"), "n2 is already a member"),
        (HALF_DONE, ("n2", "n2", "h:9"), "would leave a single voter"),
        (Configure(1, THREE.peers[:1]), ("n1", "n4", "h:4"), "the only voter"),
        (Configure(1, THREE.peers[:2]), ("n1", "n2", "h:2"), "n2 already votes"),
    ],
)
def test_a_conflicting_replacement_is_refused(present, request_, told):
    assert told in replacing(present, *request_).message


@pytest.mark.parametrize(("name", "address"), [("n3", "h:9"), ("n4", "h:3")])
def test_a_reused_name_or_address_is_freed_and_reserved_in_one_step(name, address):
    between = with_history(THREE, replacing(THREE, "n3", name, address))
    added = with_history(between, admitted(between))

    assert [*by_name(between)] == ["n1", "n2"]
    assert by_name(added)[name] == Peer(name, address, is_learner=True)
    assert replacing(added, "n3", name, address) is added
    assert with_history(added, promoted(added, name)).replacements == ()


def test_the_replacement_of_a_new_member_takes_over_its_task():
    corrected = admitted(replacing(STARTED, "n4", "n4", "h:44"))

    assert corrected.replacements == (Replacement("n3", "n4", "h:44"),)
    assert by_name(corrected)["n4"].address == "h:44"


def test_removing_the_new_member_cancels_the_replacement():
    cancelled = without(STARTED, "n4", allow_single=False)

    assert (cancelled.peers, cancelled.replacements) == (THREE.peers, ())


def test_only_recent_removals_of_absent_names_are_remembered():
    present = DONE
    for name in ["n3", *(f"m{number}" for number in range(REMOVALS_KEPT))]:
        present = with_history(present, with_learners(present, {name: "h:9"}))
        assert name not in {each.name for each in present.removals}
        present = with_history(present, dropped(present, name))

    assert "m0 was already removed" in without(present, "m0", allow_single=False).message
    assert "unknown member" in without(present, "n3", allow_single=False).message


def test_only_replacements_and_removals_need_version_5():
    forced = replace(THREE, is_forced=True)

    assert [version_of(each) for each in (THREE, forced, STARTED, DONE)] == [4, 4, 5, 5]
    for each in (THREE, forced, STARTED, DONE):
        assert decode_command(encode_command(each)) == each


def test_a_snapshot_keeps_replacements_and_removals():
    machine = bootstrapped()
    apply(machine, HALF_DONE)

    again = loaded(encoding(machine))

    assert (again.store.configuration, digest(again)) == (HALF_DONE, digest(machine))


def test_the_members_of_an_unfinished_replacement_cannot_join_another_change():
    both_vote = with_history(STARTED, promoted(STARTED, "n4"))

    assert with_learners(HALF_DONE, {"n3": "h:3"}).reason is Reason.INVALID
    assert replacing(both_vote, "n4", "n5", "h:5").reason is Reason.INVALID


def test_replacing_a_member_by_itself_at_the_same_address_changes_nothing():
    assert replacing(THREE, "n3", "n3", "h:3") is THREE


def test_replacements_are_recorded_from_the_version_that_can_encode_them():
    assert version_of(STARTED) == 5


def test_a_plain_configuration_has_no_second_encoding():
    def extended(configuration):
        body = EXTENDED_CONFIGURATION.encode(configuration)
        return encode_command(STARTED)[:3] + U32.pack(len(body)) + body

    assert decode_command(extended(STARTED)) == STARTED
    with pytest.raises(CodecError):
        decode_command(extended(THREE))
