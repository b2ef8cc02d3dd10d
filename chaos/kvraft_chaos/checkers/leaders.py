"""Checks election safety: each term has at most one leader (Raft paper, figure 3)."""

import re
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from kvraft_chaos.checkers.verdict import Verdict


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


@dataclass(frozen=True, slots=True)
class LeaderReport:
    verdict: Verdict
    leaders: dict[int, tuple[str, ...]]
    """Maps each term to the nodes that were leader in that term."""
    contradictions: tuple[LeaderFact, ...] = ()

    def sentence(self) -> str:
        """Return the leaders of all terms as text, and list the evidence if a term had two
        leaders.
        """
        if self.verdict is Verdict.UNKNOWN:
            return "no leader was observed"
        terms = ", ".join(f"{term}: {'+'.join(nodes)}" for term, nodes in self.leaders.items())
        words = f"leaders by term {terms}"
        return "\n  ".join(
            [words, *(f"{f.node} in {f.term}: {f.source}" for f in self.contradictions)]
        )


def check_leaders(facts: Iterable[LeaderFact]) -> LeaderReport:
    """Return INVALID if a term had two leaders, and UNKNOWN if no leader was observed."""
    by_term: dict[int, dict[str, LeaderFact]] = defaultdict(dict)
    for fact in facts:
        by_term[fact.term].setdefault(fact.node, fact)
    if not by_term:
        return LeaderReport(Verdict.UNKNOWN, {})
    contradicting = [fact for seen in by_term.values() if len(seen) > 1 for fact in seen.values()]
    leaders = {term: tuple(sorted(by_term[term])) for term in sorted(by_term)}
    return LeaderReport(
        Verdict.INVALID if contradicting else Verdict.VALID, leaders, tuple(contradicting)
    )
