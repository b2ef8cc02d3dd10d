"""A worker process that runs on this tree and on releases from 0.3 on.

Each input line is a JSON list of an idempotent function's name and a key. Each output line is the
`repr` of the result, or the name of the error. Every run appends a line to the file in `argv[1]`.
"""
# ruff: noqa: T201 - it answers on standard output

import asyncio
import json
import os
import sys
import warnings
from dataclasses import dataclass
from decimal import Decimal
from inspect import getfile, iscoroutine, signature
from pathlib import Path
from uuid import UUID

from pydantic import BaseModel, SecretStr

from kvraft_client import KvraftError
from kvraft_client.idempotency import idempotent

HAS_TYPED = "typed" in signature(idempotent).parameters
TYPED = {"typed": True} if HAS_TYPED else {}


class Order(BaseModel):
    id: UUID
    price: Decimal
    sizes: set[int]


class Access(BaseModel):
    password: SecretStr


@dataclass
class Receipt:
    worker: int


@dataclass
class Customer:
    number: str

    def __str__(self):
        return "Kim Lee"


def effect(key):
    """Record that a function ran, and return a value that identifies this worker."""
    with Path(sys.argv[1]).open("a") as file:
        file.write(f"{key}\n")
    return os.getpid()


def new_order(key):
    return Order(id=UUID(int=effect(key)), price="9.90", sizes={1})


@idempotent("plain", key="key")
def plain(key):
    return {"worker": effect(key)}


@idempotent("coroutine", key="key")
async def coroutine(key):
    return effect(key)


@idempotent("model", key="key")
def model(key) -> Order:
    return new_order(key)


@idempotent("models", key="key")
def models(key) -> list[Order]:
    return [new_order(key)]


@idempotent("typed", key="key", **TYPED)
def typed(key) -> list[Order]:
    return [new_order(key)]


@idempotent("receipt", key="key")
def receipt(key) -> Receipt:
    return Receipt(effect(key))


@idempotent("secret", key="key")
def secret(key) -> Access:
    return Access(password=f"{effect(key)}")


@idempotent("failing", key="key")
def failing(key):
    raise ConnectionError(effect(key))


@idempotent("parts", key=("key", "customer"))
def with_objects(key, customer, *arguments):
    return effect(key)


def objects(key, customer="1"):
    order = Order(id=UUID(int=1), price="9.90", sizes={1, 2})
    return with_objects(key, Customer(customer), order, Decimal("1.50"), Access(password="x"))


def other_customer(key):
    return objects(key, "2")


def main():
    warnings.simplefilter("ignore")
    print(getfile(KvraftError), flush=True)
    with asyncio.Runner() as runner:
        for line in sys.stdin:
            name, key = json.loads(line)
            try:
                result = globals()[name](key)
                print(repr(runner.run(result) if iscoroutine(result) else result), flush=True)
            except (KvraftError, ConnectionError) as error:
                print(type(error).__name__, flush=True)


if __name__ == "__main__":
    main()
