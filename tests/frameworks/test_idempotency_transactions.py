"""The examples of docs/idempotency.md that use a database, run as they stand."""

import json
import re
import subprocess
import sys

import pytest
from sqlalchemy import create_engine, select
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

from kvraft_client.idempotency import idempotent
from tests.harness.paths import ROOT
from tests.support.nodes.shared_node import node, nodes  # noqa: F401 - fixtures

PAGE = (ROOT / "docs/idempotency.md").read_text()
SECTION = PAGE.partition("## Database transactions")[2].partition("\n## ")[0]
SQLALCHEMY, DJANGO = re.findall(r"^```python\n(.*?)^```", SECTION, flags=re.MULTILINE | re.DOTALL)
pytestmark = pytest.mark.usefixtures("node")


class Base(DeclarativeBase):
    pass


class Payment(Base):
    __tablename__ = "payments"
    id: Mapped[int] = mapped_column(primary_key=True)
    order: Mapped[str]
    cents: Mapped[int]


@pytest.fixture
def sessions(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    yield sessionmaker(engine)
    engine.dispose()


def test_a_result_outlasts_the_rollback_of_the_callers_transaction(sessions):
    @idempotent("pay", key="order", ignore=["session"])
    def pay(session, order):
        session.add(Payment(order=order, cents=500))
        return "paid"

    with sessions() as session:
        pay(session, "17")
        session.rollback()
        assert (pay(session, "17"), session.scalars(select(Payment.id)).all()) == ("paid", [])


def test_sqlalchemy(sessions):
    names = {"Session": sessions, "Payment": Payment}
    exec(SQLALCHEMY, names)
    with sessions() as session:
        session.begin()
        first = names["pay"]("17", 500)
        session.rollback()
        assert [names["pay"]("17", 500)] == [first] == session.scalars(select(Payment.id)).all()


DJANGO_PROJECT = """
import json
import django
from django.conf import settings

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:", "ATOMIC_REQUESTS": True}
settings.configure(DATABASES={"default": database}, ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
django.setup()
from django.db import connection, models
from django.test import Client
from django.urls import path

class Payment(models.Model):
    order = models.TextField()
    cents = models.IntegerField()

    class Meta:
        app_label = "shop"

with connection.schema_editor() as editor:
    editor.create_model(Payment)

outages = [TimeoutError()]

def send_receipt(order):
    if outages:
        raise outages.pop()

EXAMPLE

urlpatterns = [
    path("checkout/<order>", checkout),
    path("atomic/<order>", lambda request, order: checkout(request, order)),
]
for url in "/checkout/17", "/checkout/17", "/atomic/18":
    try:
        answer = Client().post(url, {"cents": 500}).json()
    except Exception as error:
        answer = type(error).__name__
    print(json.dumps([answer, list(Payment.objects.values_list("pk", "order"))]))
"""


def test_django_with_atomic_requests():
    """Uses a new process, because a process can configure Django only once."""
    command = [sys.executable, "-c", DJANGO_PROJECT.replace("EXAMPLE", DJANGO)]
    output = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    assert list(map(json.loads, output.splitlines())) == [
        ["TimeoutError", [[1, "17"]]],
        [{"payment": 1}, [[1, "17"]]],
        ["RuntimeError", [[1, "17"]]],
    ]
