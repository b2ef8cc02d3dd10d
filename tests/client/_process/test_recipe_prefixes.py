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


PARTS = {
    "Accounts": ["balances/", "transfers/"],
    "Partitions": ["members/", "locks/"],
    "Queue": ["ready/", "away/", "held/", "dead/", "errors/"],
    "Quota": ["shares/", "spent/"],
    "Seats": ["guests/"],
    "TokenPool": ["free/", "sold/", "orders/"],
}
"""The recipes that leave the rest of their prefix free, with the prefixes that they use."""


@pytest.mark.parametrize("kind", PARTS)
def test_a_recipe_claims_only_the_keys_that_it_uses(kv, kind):
    for prefix in "bank", "bank", "bank/eu":
        getattr(recipes, kind)(kv, prefix, **OPTIONS[kind])
    recipes.Outbox(kv, "bank/outbox")
    for part in "", *PARTS[kind]:
        for prefix in f"bank/{part}".removesuffix("/"), *([f"bank/{part}x"] if part else []):
            with pytest.raises(InvalidRequest, match="could take each other's keys"):
                recipes.Outbox(kv, prefix)
    recipes.Outbox(kv, "mail")
    with pytest.raises(InvalidRequest, match="could take each other's keys"):
        getattr(recipes, kind)(kv, "mail", **OPTIONS[kind])


@pytest.mark.parametrize("kind", [each for each in OPTIONS if each not in PARTS])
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
    with pytest.raises(InvalidRequest, match="the Reservations 'show' and the Queue 'show/ready'"):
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
    kept = recipes.Outbox(kv, "kept/1")
    for prefix in "gone/1", "a", "b":
        recipes.Outbox(kv, prefix)

    recipes.Outbox(kv, "gone")
    with pytest.raises(InvalidRequest):
        recipes.Outbox(kv, "kept")
    del kept
