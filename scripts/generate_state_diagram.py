"""Regenerates the Mermaid diagram of the membership states in ARCHITECTURE.md.

Run it as `python -m scripts.generate_state_diagram`.
"""

import re
from pathlib import Path

from kvraft.consensus.membership.state import PERMISSIONS, TRANSITIONS

PAGE = Path(__file__).resolve().parent.parent / "ARCHITECTURE.md"
GROUP = "Replicating"
"""The composite state that contains the states in which a node accepts entries."""
GROUPED = [state.name for state, allowed in PERMISSIONS.items() if allowed.may_replicate]

Edges = dict[tuple[str, str], list[str]]
"""Event names by source and target state."""


def edges() -> Edges:
    """Return the transitions; one edge of the group replaces an edge that all its states share."""
    found: Edges = {}
    for source, events in TRANSITIONS.items():
        for event, targets in events.items():
            for target in sorted(each.name for each in targets):
                found.setdefault((source.name, target), []).append(event.name.lower())
    for other in (state.name for state in TRANSITIONS if state.name not in GROUPED):
        _merge(found, [(name, other) for name in GROUPED], (GROUP, other))
        _merge(found, [(other, name) for name in GROUPED], (other, GROUP))
    return found


def _merge(found: Edges, parts: list[tuple[str, str]], merged: tuple[str, str]) -> None:
    events = found.get(parts[0])
    if events and all(found.get(part) == events for part in parts):
        found[merged] = events
        for part in parts:
            del found[part]


def diagram() -> str:
    """Return the Mermaid source of the diagram."""
    inside, outside = [], []
    for (source, target), events in edges().items():
        line = f"{source} --> {target}: {', '.join(events)}"
        if source in GROUPED and target in GROUPED:
            inside.append(f"    {line}")
        else:
            outside.append(line)
    lines = ["stateDiagram-v2", f"state {GROUP} {{", *inside, "}", *outside]
    return "\n    ".join(lines) + "\n"


if __name__ == "__main__":
    block = re.compile(r"^stateDiagram-v2\n.*?(?=^```)", re.MULTILINE | re.DOTALL)
    PAGE.write_text(block.sub(diagram(), PAGE.read_text()))
