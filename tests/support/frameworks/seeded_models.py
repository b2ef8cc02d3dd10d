"""Seeded request and result models with the features that programs commonly use.

As a program, this module calls one idempotent function for each seed, with the release on its path.
"""

import json
import sys
import warnings
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from random import Random
from secrets import token_hex
from typing import Any
from uuid import UUID, uuid4

from pydantic import AliasPath, ConfigDict, Field, RootModel, computed_field, create_model
from pydantic.alias_generators import to_camel

from kvraft_client import KvraftError
from kvraft_client.idempotency import idempotent

SAMPLES = {
    int: [1, 2],
    str: ["a", "b"],
    Decimal: [Decimal("1.50"), Decimal(2)],
    UUID: [UUID(int=1), UUID(int=2)],
    date: [date(2026, 1, 2), date(2026, 1, 3)],
    datetime: [datetime(2026, 1, 2, tzinfo=UTC), datetime(2026, 1, 3, tzinfo=UTC)],
    frozenset[str]: [frozenset("ab"), frozenset("bc")],
    list[str]: [["a"], ["b"]],
}
"""Two different values of each type."""
VARYING = [(datetime, lambda: datetime.now(UTC)), (UUID, uuid4), (str, token_hex)]
CONSTANT = [(list[str], list), (str, lambda: "EUR"), (Decimal, Decimal)]


@dataclass
class Shape:
    """A request model, and the values that the caller sends."""

    kind: type
    types: dict[str, Any]
    sent: dict[str, Any]
    """A nested model is a `Shape`, or a list of them."""
    generated: list[str]
    """The unsent fields whose factories give differing values."""

    @property
    def is_dataclass(self):
        """Whether the model is a dataclass rather than a pydantic model."""
        return not hasattr(self.kind, "model_fields")

    def build(self):
        """Return a new instance, as the server of a retry would parse it."""

        def built(value):
            if isinstance(value, list):
                return list(map(built, value))
            return value.build() if isinstance(value, Shape) else value

        return self.kind(**{name: built(each) for name, each in self.sent.items()})

    def shapes(self):
        """Yield this shape and the nested ones."""
        yield self
        for value in self.sent.values():
            for each in value if isinstance(value, list) else [value]:
                if isinstance(each, Shape):
                    yield from each.shapes()


def request_shape(random, depth=0):
    """Return a random request."""
    types, factories, sent, generated = {}, {}, {}, []
    for name in (f"field_{number}" for number in range(random.randint(1, 3))):
        choices = random.choice([None, VARYING, CONSTANT])
        if choices is None:
            types[name] = random.choice(list(SAMPLES))
        else:
            types[name], factories[name] = random.choice(choices)
        if choices is None or random.random() < 0.25:
            sent[name] = SAMPLES[types[name]][0]
        elif choices is VARYING:
            generated.append(name)
    declared = dict(types)
    if depth < 2 and random.random() < 0.6:
        inner = request_shape(random, depth + 1)
        declared["inner"], sent["inner"] = random.choice(
            [(inner.kind, inner), (list[inner.kind], [inner, inner])]
        )
    options = {it: {"default_factory": factories[it]} if it in factories else {} for it in declared}
    if random.random() < 0.2:
        fields = [(name, declared[name], field(**each)) for name, each in options.items()]
        kind = make_dataclass(f"Request{depth}", fields, kw_only=True)
    else:
        fields = {name: (declared[name], Field(**each)) for name, each in options.items()}
        kind = create_model(f"Request{depth}", __config__=config(random), **fields)
        kind = with_computed_field(random, kind)
    return Shape(kind, types, sent, generated)


def config(random):
    """Return a random configuration, under which a model accepts its fields by name."""
    return ConfigDict(
        strict=random.random() < 0.3, extra=random.choice(["ignore", "forbid", "allow"])
    )


def with_computed_field(random, kind):
    """Return a model, or a subclass with a field that is computed from the first field."""
    if random.random() < 0.6:
        return kind
    label = computed_field(property(lambda self: type(self.field_0).__name__), return_type=str)
    copy = computed_field(property(lambda self: self.field_0), return_type=Any)
    return type(kind.__name__, (kind,), {"label": label, "echo": copy, "__module__": __name__})


def result_of(random, depth=0):
    """Return a random annotation and a result of that type."""
    fields, values = {}, {}
    for name in (f"field_{number}" for number in range(random.randint(1, 3))):
        if name == "field_1" and depth < 2:
            kind, values[name] = result_of(random, depth + 1)
        else:
            kind = random.choice(list(SAMPLES))
            values[name] = SAMPLES[kind][0]
        aliases = [
            {"alias": to_camel(name)},
            {"serialization_alias": to_camel(name)},
            {"validation_alias": AliasPath("data", name)},
        ]
        options = random.choice([{}] * 6 + aliases)
        if kind in SAMPLES and random.random() < 0.3:  # A default would hide a lost value.
            options = options | {"default": SAMPLES[kind][1]}
        fields[name] = kind, Field(**options)
    kind = create_model(f"Result{depth}", __config__=config(random), **fields)
    kind = with_computed_field(random, kind)
    result = kind.model_validate(values, by_alias=False, by_name=True)
    holder = make_dataclass(f"Holder{depth}", [("content", kind)])
    wrapped = [(kind | None, result), (list[kind], [result]), (holder, holder(result))]
    return random.choice([(kind, result)] * 3 + wrapped)


class Case:
    """An idempotent function with the request and the result of a seed."""

    def __init__(self, seed, name="seeded"):
        random = Random(seed)
        self.request, (annotation, self.result) = request_shape(random), result_of(random)
        self.runs = 0
        self._key = random.choice([seed, RootModel[int](seed)]) if name == "seeded" else seed

        def function(order, request) -> annotation:
            self.runs += 1
            return self.result

        self._function = idempotent(name, key="order")(function)

    def call(self, request=None):
        """Call the function with a new instance of the request, or with the given one."""
        return self._function(self._key, self.request.build() if request is None else request)

    def outcome(self):
        """Call the function, and return "ran", "replayed", "differs" or the name of the error."""
        runs = self.runs
        try:
            with warnings.catch_warnings(action="ignore"):
                result = self.call()
        except KvraftError as error:
            return type(error).__name__
        return "differs" if result != self.result else "ran" if self.runs > runs else "replayed"


if __name__ == "__main__":
    seeds = range(int(sys.argv[1]))
    json.dump([[Case(it, name).outcome() for it in seeds] for name in sys.argv[2:]], sys.stdout)
