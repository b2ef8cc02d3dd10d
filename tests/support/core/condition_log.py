"""Prints a log whose results change in cluster version 11: `python condition_log.py VERSION`.

The log has the form of `random_log`.
"""

import sys
from base64 import b64encode

from kvraft.core.format import commands as c
from kvraft.core.format import conditions, encoding
from kvraft.core.format.conditions import Clause, Not, Operator, Target
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.machine import StateMachine
from tests.support.core.states import MEMBERS, apply_entry, digest, knowing


def clause(target, operator, *operands, pointer=""):
    return Clause(b"k", Target[target], Operator[operator], operands, pointer)


def member(operator, *operands):
    return clause("JSON", operator, *operands, pointer="/a")


def add(operand):
    return c.Update(b"k", (c.Action(c.ActionKind.JSON_ADD, operand, "/a"),))


PAID = member("EQ", "paid")
CONDITIONS = [
    (b'{"a":"paid","b":NaN}', Not(PAID)),
    (b'{"a":"paid","b":"%s"}' % (b"x" * 2_000), Not(PAID)),
    (b"{", Not(clause("EXISTS", "EQ", True, pointer="/a"))),
    (b'{"a":"9.00"}', Not(member("LT", 100))),
    (b'{"a":[]}', member("EQ", True)),
    (b'{"a":null}', Not(member("LT", 100))),
    (b'{"a":null}', member("NE", "bob")),
    (b'{"a":1}', member("NE", None)),
    (b"{}", member("NE", None)),
    (b"{}", Not(member("EQ", None))),
    (b'{"a":0.999999999999999999}', member("GE", 1)),
    (b"7", clause("VALUE", "GE", b"1000")),
    (b"7" * 1_100, clause("VALUE", "GE", b"1000")),
    (b"12.5", clause("NUMBER", "GT", 5)),
    (b"free", clause("NUMBER", "GT", 5)),
    (None, Not(clause("NUMBER", "GE", 5))),
    (None, clause("VERSION", "EQ", 0)),
    (None, clause("MOD_REVISION", "NE", 0)),
    (None, clause("LEASE_ID", "NE", 0)),
    (b"", Not(Clause(b"", Target.PREFIX_DIGEST, Operator.EQ, (b"",)))),
]
CASES = [(stored, c.Txn(condition, (c.Put(b"then", b""),))) for stored, condition in CONDITIONS]
CASES += [
    (None, c.CompareAndSet(b"k", b"new", c.Expect(version=0))),
    (b"10", c.Update(b"k", (c.Action(c.ActionKind.MAX, 10),), ttl_ms=60_000)),
    (b'{"a":1.000000000000000001}', add(-1)),
    (b'{"a":9223372036854775807}', add(1)),
    (b'{"a":1e38}', add(1)),
]
"""Stored values, each with a mutation that has different results in versions 10 and 11."""


def batches(version):
    limits = ApplyLimits(json_bytes=2_000, touched_entries=2)
    yield (c.Bootstrap(7, MEMBERS, limits), *knowing(version), c.Upgrade(version))
    yield (c.Put(b"one", b""), c.Put(b"two", b""))
    cases = list(CASES)
    if version > 10:
        cases += [(b'{"a":1}', add(conditions.Exact(it))) for it in ("0.10", "0." + "1" * 30)]
    for case, (stored, mutation) in enumerate(cases):
        # Request IDs put the results, with their messages, into the state and its hash.
        request = c.Request(mutation, None, c.KeyRequestId(b"%d" % case))
        yield (c.Delete(b"k") if stored is None else c.Put(b"k", stored), request)


def main(version):
    machine = StateMachine()
    for index, batch in enumerate(batches(version), 1):
        entry = c.Entry(index, batch)
        apply_entry(machine, entry, index)
        sys.stdout.write(
            f"{b64encode(encoding.encode_entry(entry)).decode()} {digest(machine)[:16]}\n"
        )
    assert machine.store.version == version


if __name__ == "__main__":
    main(int(sys.argv[1]))
