"""Lost replies and repeated requests have one effect each; without identities, several."""

from kvraft_chaos import double_effects

OPERATIONS = 1_000
OF_THE_CONTROL = 200


def test_lost_replies_and_repeated_requests_have_one_effect(progress):
    audit = double_effects.run(OPERATIONS, identities=True, seed=1)
    progress(f"{audit}")

    assert audit.lost_replies > OPERATIONS / 50
    assert audit.repeated_requests > OPERATIONS / 50
    assert audit.double_effects == 0
    assert audit.lost_effects == 0
    assert audit.wrong_outcomes == 0
    assert audit.refused == 0


def test_without_request_ids_there_are_double_effects(progress):
    """Control: the proxies have an effect, and the audit finds it."""
    audit = double_effects.run(OF_THE_CONTROL, identities=False, seed=1)
    progress(f"{audit}")

    assert audit.double_effects > 0
