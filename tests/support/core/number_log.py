"""Prints a log of JSON sums and comparisons: `python tests/support/core/number_log.py VERSION...`.

The log repeats its commands at each given cluster version, and has the form of `random_log`.
"""

import sys
from base64 import b64encode

from kvraft.core.format import commands as c
from kvraft.core.format import encoding
from kvraft.core.format.conditions import Clause, Operator, Target
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.machine import StateMachine
from tests.support.core.states import MEMBERS, apply_entry, digest, knowing

CASES = [
    (b"0.30", -0.1),
    (b"59.97", -19.99),
    (b"0.5", 0.5),
    (b"-0.0", -0.0),
    (b"0.10000000000000000001", 0.1),
    (b"0.1234567890123456789012345678901234567850", 0),
    (b"9007199254740993", 0.5),
    (b"1152921504606846976", 2.0**60),
    (b"9223372036854775807", 1),
    (b"123456789012345678901", 1),
    (b"1E-7", 2e-7),
    (b"1e308", 1e308),
    (b"1e999", 1),
    (b"1e-99999999999999999999", 0),
]
MATCHES = [
    (stored, sign * operand)
    for stored, operand in (
        (b"100.3333333333333333", 100.33333333333333),
        (b"100.3333333333333333", 100.33333333333334),
        (b"10000000000000001E-17", 0.1),
        (b"9007199254740991.4", 2**53 - 1),
        (b"9007199254740992.5", 2**53),
        (b"9007199254740993.0", 2.0**53),
        (b"100000000000000000001", 1e20),
        (b"3e-324", 5e-324),
    )
    for sign in (1, -1)
]
"""Operands at or near a number's nearest float."""


def batches(versions):
    yield (c.Bootstrap(7, MEMBERS, ApplyLimits()),)
    for version in versions:
        yield (*knowing(version), c.Upgrade(version))
        for case, (stored, operand) in enumerate(CASES + MATCHES):
            equal = Clause(b"k", Target.JSON, Operator.EQ, (operand,), "/0")
            add = c.Update(b"k", (c.Action(c.ActionKind.JSON_ADD, operand, "/0"),))
            # Request IDs put the results, with their messages, into the state and its hash.
            first, second = (c.KeyRequestId(bytes([version, case, each])) for each in (1, 2))
            yield (
                c.Put(b"k", b"[%s,2.50]" % stored),
                c.Request(c.Put(b"equal", b""), equal, first),
                c.Request(add, None, second),
            )


def main(versions):
    machine = StateMachine()
    for index, batch in enumerate(batches(versions), 1):
        entry = c.Entry(index, batch)
        apply_entry(machine, entry, index)
        sys.stdout.write(
            f"{b64encode(encoding.encode_entry(entry)).decode()} {digest(machine)[:16]}\n"
        )
    assert machine.store.version == versions[-1]


if __name__ == "__main__":
    main([int(each) for each in sys.argv[1:]])
