"""Checks election safety: each term has at most one leader (Raft paper, figure 3)."""

import re
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from kvraft_chaos.checkers.verdict import Finding, Verdict


@dataclass(frozen=True, slots=True)
class LeaderFact:
    """An observation that a node was the leader in a term."""

    node: str
    term: int
    source: str
    """Where the leadership was observed: in the node's log file or in its status response."""


LOGGED = re.compile(r"(?:^|\bINFO )leads term (\d+)\b")
"""Matches the line that a node logs when it becomes leader, but not lines in which a node mentions
the leadership of another node.
"""


def facts_in_log(node: str, lines: Iterable[str]) -> list[LeaderFact]:
    """Return the terms in which the node was leader according to its own log file."""
    return [
        LeaderFact(node, int(found[1]), f"line {number} of its log: {line.strip()}")
        for number, line in enumerate(lines, 1)
        if (found := LOGGED.search(line)) is not None
    ]


def check_leaders(facts: Iterable[LeaderFact]) -> Finding:
    """Return INVALID if a term had two leaders, and UNKNOWN if no leader was observed."""
    by_term: dict[int, dict[str, LeaderFact]] = defaultdict(dict)
    for fact in facts:
        by_term[fact.term].setdefault(fact.node, fact)
    if not by_term:
        return Finding("leaders", Verdict.UNKNOWN, "no leader was observed")
    contradicting = [fact for seen in by_term.values() if len(seen) > 1 for fact in seen.values()]
    terms = ", ".join(f"{term}: {'+'.join(sorted(by_term[term]))}" for term in sorted(by_term))
    evidence = "".join(f"; {it.node} in {it.term}: {it.source}" for it in contradicting)
    verdict = Verdict.INVALID if contradicting else Verdict.VALID
    return Finding("leaders", verdict, f"leaders by term {terms}{evidence}")
