"""The advice of docs/race-finder.md for Flask, Django and Celery."""

import sys
from types import ModuleType

import pytest
from celery import Celery
from celery.result import allow_join_result
from django import test as django_test
from django.http import HttpResponse
from django.urls import path
from flask import Flask

from kvraft_client import AsyncClient, Client
from kvraft_client.testing import RaceFound, SearchError, find_races
from tests.harness.tiers import sampled
from tests.support.frameworks.web_apps import route_django

pytestmark = pytest.mark.tier("slow")

FAULTS = ["lost_response", "crash"]


def book(how):
    """Sell the seat by a plain "put", which has a race, or by "cas"."""
    with Client.from_env() as kv:
        if how == "cas":
            return "sold" if kv.try_cas("seat", "sold", expect_absent=True) else "taken"
        return "sold" if kv.get("seat") is None and kv.put("seat", "sold") else "taken"


async def async_view(_request, how):
    async with AsyncClient.from_env() as kv:
        if how == "cas":
            is_sold = await kv.try_cas("seat", "sold", expect_absent=True)
        else:
            is_sold = await kv.get("seat") is None and await kv.put("seat", "sold")
    return HttpResponse("sold" if is_sold else "taken")


@pytest.fixture(autouse=True)
def django_views(monkeypatch):
    route_django(None)  # a process can configure Django only once
    urls = ModuleType("race_urls")
    urls.urlpatterns = [
        path("regular/<how>", lambda _request, how: HttpResponse(book(how))),
        path("async/<how>", async_view),
    ]
    monkeypatch.setitem(sys.modules, "race_urls", urls)
    with django_test.override_settings(ROOT_URLCONF="race_urls"):
        yield


def flask(how):
    app = Flask("shop")
    app.post("/<how>")(book)
    return lambda: app.test_client().post(f"/{how}").text


def django(how, view="regular", *, raises=False):
    def request():
        client = django_test.Client(raise_request_exception=raises)
        return client.post(f"/{view}/{how}").content.decode()

    return request


def django_async(how, view="async"):
    async def request():
        client = django_test.AsyncClient(raise_request_exception=False)
        return (await client.post(f"/{view}/{how}")).content.decode()

    return request


def django_async_with_a_regular_view(how):
    return django_async(how, "regular")


def celery_task(function=book):
    app = Celery("shop", set_as_current=False)
    app.conf.task_always_eager = True
    return app.task(function, shared=False, lazy=False)


def celery(how):
    task = celery_task()
    return lambda: task.apply([how]).get()


def two_buyers(request):
    def scenario(race):
        sold = list(race.run(ann=request, bob=request).values()).count("sold")
        assert sold <= 1, "sold twice"
        assert sold or race.fault

    return scenario


@pytest.mark.parametrize(
    "framework",
    sampled([flask, django, django_async, django_async_with_a_regular_view, celery], flask),
)
def test_the_finder_convicts_a_put_and_passes_a_cas(framework):
    with pytest.raises(RaceFound, match="sold twice"):
        find_races(two_buyers(framework("put")))

    assert find_races(two_buyers(framework("cas")), faults=FAULTS, max_switches=1).runs > 1


def test_the_regular_client_of_django_cannot_call_an_async_view():
    with pytest.raises(SearchError):
        find_races(two_buyers(django("cas", "async")))


def test_the_client_of_django_raises_the_exception_of_another_request():
    def scenario(race):
        request = django("cas", raises=True)
        race.run(ann=request, bob=request)
        assert len(race.errors) <= 1, "one fault failed both requests"

    with pytest.raises(RaceFound, match="one fault failed both requests"):
        find_races(scenario, faults=["lost_response"])


def test_apply_hides_the_exception_of_a_task_unless_its_result_is_read():
    def divide():
        return len(book("cas")) / 0

    task = celery_task(divide)

    def unread(race):
        race.run(ann=task.apply)

    def read(race):
        race.run(ann=lambda: task.apply().get())

    assert find_races(unread).is_complete
    with pytest.raises(RaceFound, match="ZeroDivisionError"):
        find_races(read)


def test_an_eager_delay_of_celery_fails_a_correct_task():
    task = celery_task()

    # The block restores Celery's global flag, which the search can leave set.
    with allow_join_result(), pytest.raises(RaceFound, match="RuntimeError"):
        find_races(two_buyers(lambda: task.delay("cas").get()))
