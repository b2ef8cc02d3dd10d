"""Names of nodes and of their cluster."""

from collections.abc import Callable, Collection
from typing import Final

from kvraft.consensus.interface import Hello
from kvraft.problems import COPY_ADVICE, Code, Problem

NODE_NAME_BYTES: Final = 64
"""Longest name of a node, as it is in every HELLO and status."""
NODE_NAME_RULE: Final = f"at most {NODE_NAME_BYTES} printable ASCII characters"


def is_node_name(name: str) -> bool:
    """Return whether a node can have this name."""
    return name.isascii() and name.isprintable() and 0 < len(name) <= NODE_NAME_BYTES


class ClusterName:
    """The name that all members have agreed on or, until then, the one in this node's settings.

    Until then a missing one means unknown, and never another one: it may not be set everywhere yet,
    and older nodes do not know names.
    """

    def __init__(self, name: str, save: Callable[[str], None]) -> None:
        """`name`: from the settings, or as it was saved. `save` makes it durable (blocking)."""
        self.name = name
        self._save = save
        self._is_agreed = False

    def agree(self, name: str) -> str | None:
        """Note the name in the replicated state; return why this node must stop, or None."""
        if not name or self._is_agreed:
            return None
        if self.name not in ("", name):
            return (
                f"the cluster {name} keeps its name, and --cluster says {self.name}; {COPY_ADVICE}"
            )
        self._save(name)
        self.name, self._is_agreed = name, True
        return None

    def lacking(self, hellos: Collection[Hello], version: int) -> list[Problem]:
        """Return a warning if members without the name keep it from being agreed on.

        `version`: this node's. While any runs an older one, the name has to wait anyway.
        """
        silent = [each.name for each in hellos if not each.cluster_name]
        old = [each.name for each in hellos if each.command_version < version]
        if self._is_agreed or not self.name or not silent or old:
            return []
        return [Code.CLUSTER_NAME_PENDING.of(cluster=self.name, members=", ".join(silent))]
