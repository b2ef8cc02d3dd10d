"""Prints a log of JSON that Python versions could read or write differently.

The log repeats its commands at the first and the last of the versions that Python 3.11 has run,
and has the form of `random_log`.
"""

import sys
from base64 import b64encode

from kvraft.core.format import commands as c
from kvraft.core.format import encoding
from kvraft.core.format.conditions import Clause, Operator, Target
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.machine import StateMachine
from tests.support.core.states import MEMBERS, apply_entry, digest, knowing

NEW_LETTERS = "\U0001fae8\U00010d4a\U00011f50"
"""An emoji, a letter and a digit that are unassigned in the Unicode tables of Python 3.11."""
MEMBERS_OF_JSON = (
    f'"{NEW_LETTERS}\u2028\x7f"',
    f'{{"{NEW_LETTERS}":1,"b":2,"a":3,"b":4}}',
    r'"\ud83e\udee8 \ud800 \udc00\ud800 \u0000 \/"',
    *(r'"\u+123"', r'"\u 123"', r'"\u1_23"', r'"\ud800\u12"', '"\t"'),
    *("\U00011f51", "1\u0662", "1.\u0662", "1_000", "[1,]", '{"a":1,}', "\u00a01", "NaN"),
    *("1e16", "1e22", "1e-5", "5e-324", "1.7976931348623157e308", "-0", "0.1", "1E400"),
    "9" * 400,
    "[" * 40 + "]" * 40,
)


def batches():
    yield (c.Bootstrap(7, MEMBERS, ApplyLimits()),)
    for version in (2, 10):
        yield (*knowing(version), c.Upgrade(version))
        for case, member in enumerate(MEMBERS_OF_JSON):
            above = Clause(b"k", Target.JSON, Operator.GT, (0.1,), "/0")
            adds = (
                c.Action(c.ActionKind.JSON_ADD, 0.2, it) for it in ("/1", "/0", "/0/\U0001fae8")
            )
            writes = [
                (c.Put(b"above", b""), above),
                *((c.Update(b"k", (it,)), None) for it in adds),
            ]
            # Request IDs put the results, with their messages, into the state and its hash.
            ids = (c.KeyRequestId(bytes([version, case, each])) for each in range(len(writes)))
            requests = (c.Request(*write, it) for write, it in zip(writes, ids, strict=True))
            yield (c.Put(b"k", f"[{member},0.1]".encode()), *requests)


def main():
    machine = StateMachine()
    for index, batch in enumerate(batches(), 1):
        entry = c.Entry(index, batch)
        apply_entry(machine, entry, index)
        sys.stdout.write(
            f"{b64encode(encoding.encode_entry(entry)).decode()} {digest(machine)[:16]}\n"
        )


if __name__ == "__main__":
    main()
