"""A client refuses recipes that could take each other's keys."""

from functools import partial

import pytest

from kvraft_client import Client, InvalidRequest, recipes

OPTIONS = {
    "Accounts": {},
    "Bookings": {"capacity": 1},
    "Outbox": {},
    "Partitions": {"partitions": 1},
    "Queue": {},
    "Quota": {"region": "eu", "chunk": 1},
    "RateLimiter": {"limit": 1, "window": 1},
    "Reservations": {"capacity": 1},
    "Seats": {},
    "TokenPool": {},
    "WorkQueue": {},
}


@pytest.mark.parametrize("kind", OPTIONS)
@pytest.mark.parametrize("other", ["mail", "mail/sms/eu/7", "mail/sms/"])
def test_a_nested_prefix_is_refused(store, connect, kind, other):
    kv = connect(store).kv
    name = kind if isinstance(kv, Client) else f"Async{kind}"
    create = partial(getattr(recipes, name), kv, **OPTIONS[kind])
    for prefix in "mail/sms", "mail/sms", "mail/push", "mail-sms", "mail/sms2":
        create(prefix)

    with pytest.raises(InvalidRequest, match="'mail/sms' could take each other's keys"):
        create(other)
    create("mail/sms")


def test_recipes_of_different_kinds_do_not_share_a_prefix(kv):
    recipes.Queue(kv, "show")
    with pytest.raises(InvalidRequest, match="the Reservations 'show' and the Queue 'show'"):
        recipes.Reservations(kv, "show", 1)


def test_a_saga_is_not_stored_among_the_keys_of_another_recipe(kv):
    recipes.Outbox(kv, "shop")
    for key in "shop", "trips/1", "trips/1/hotel", "trips":
        recipes.Saga(kv, key, [])

    with pytest.raises(InvalidRequest, match="the Saga 'shop/sagas/1' and the Outbox 'shop'"):
        recipes.Saga(kv, "shop/sagas/1", [])
    with pytest.raises(InvalidRequest, match="the WorkQueue 'trips' and the Saga 'trips/1'"):
        recipes.WorkQueue(kv, "trips")


def test_a_client_forgets_only_old_recipes_that_are_gone(kv, monkeypatch):
    monkeypatch.setattr("kvraft_client._process.recipe_prefixes.RECENT_MAX", 2)
    kept = recipes.Seats(kv, "kept/1")
    for prefix in "gone/1", "a", "b":
        recipes.Seats(kv, prefix)

    recipes.Seats(kv, "gone")
    with pytest.raises(InvalidRequest):
        recipes.Seats(kv, "kept")
    del kept
