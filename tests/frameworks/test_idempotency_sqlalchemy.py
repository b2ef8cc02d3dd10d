"""SQLAlchemy models as keys of idempotent functions."""

import pytest
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, MappedAsDataclass, Session, mapped_column

from kvraft_client import KeyReused
from kvraft_client.idempotency import idempotent
from tests.support.nodes.shared_node import node, nodes  # noqa: F401 - fixtures


class Base(MappedAsDataclass, DeclarativeBase):
    def __str__(self):
        return "Kim Lee"


class Customer(Base):
    __tablename__ = "customers"
    shop: Mapped[str] = mapped_column(primary_key=True)
    id: Mapped[int | None] = mapped_column(primary_key=True)
    visits: Mapped[int] = mapped_column(default=0)


class Supplier(Base):
    __tablename__ = "suppliers"
    shop: Mapped[str] = mapped_column(primary_key=True)
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.fixture
def session():
    engine = create_engine("sqlite://")
    Base.metadata.create_all(engine)
    with Session(engine) as made:
        yield made
    engine.dispose()


@pytest.fixture
def charge(node):  # noqa: F811 - a fixture
    calls = []
    return idempotent("charge", key="who")(lambda who, other=None: calls.append(who) or len(calls))


def test_a_row_counts_by_its_table_and_primary_key(session, charge):
    customer, *others = Customer("a", 1), Customer("a", 2), Customer("b", 1), Supplier("a", 1)
    assert charge(customer) == 1
    customer.visits += 1
    session.add_all([customer, *others])
    session.commit()
    assert charge(customer) == 1
    session.expire_all()
    session.close()  # no attribute can be loaded any more
    assert charge(customer) == 1
    assert charge(session.get(Customer, ("a", 1))) == 1
    for each in others:
        with pytest.raises(KeyReused):
            charge(each)


def test_a_row_without_a_primary_key_counts_by_its_columns(charge):
    assert [charge(Customer("a", None)), charge(Customer("a", None))] == [1, 1]
    with pytest.raises(KeyReused):
        charge(Customer("a", None, visits=1))


def test_a_row_that_is_an_argument_counts_by_its_columns(charge):
    assert charge("key", Customer("a", 1)) == 1
    with pytest.raises(KeyReused):
        charge("key", Customer("a", 1, visits=1))


def test_a_row_that_is_an_argument_may_gain_optional_columns(charge):
    class Next(MappedAsDataclass, DeclarativeBase):
        pass

    def next_customer():
        class Customer(Next):
            __tablename__ = "customers"
            shop: Mapped[str] = mapped_column(primary_key=True)
            id: Mapped[int | None] = mapped_column(primary_key=True)
            visits: Mapped[int] = mapped_column(default=0)
            note: Mapped[str | None] = mapped_column(default=None)
            level: Mapped[int] = mapped_column(default=1)

        return Customer

    kind = next_customer()
    assert [charge("key", Customer("a", 1)), charge("key", kind("a", 1))] == [1, 1]
    for other in kind("a", 1, note="new"), kind("a", 1, level=2):
        with pytest.raises(KeyReused):
            charge("key", other)
