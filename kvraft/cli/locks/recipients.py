"""Records which processes have had a signal, so that each process of a job is told to stop once."""

import signal
import time
from collections import defaultdict
from collections.abc import Iterable, Sequence

from kvraft.cli.locks.descendants import Descendant
from kvraft.platforms import signals_named

TERMINAL_SIGNALS = signals_named("SIGINT", "SIGQUIT")
"""Signals that a terminal sends to its foreground group. A shell's `&` ignores both."""


class Recipients:
    """The processes that have had each of the signals that stop a command."""

    def __init__(self, grace_s: float) -> None:
        self._grace_s = grace_s
        self._had: dict[int, dict[Descendant, frozenset[Descendant]]] = defaultdict(dict)
        """For each signal and recipient, all processes of the job at the time of the signal."""
        self._doubted_until: dict[Descendant, float] = {}

    def add(self, number: int, recipients: Iterable[Descendant], job: Sequence[Descendant]) -> None:
        """Record the recipients of a signal. `job` has all processes that existed before it."""
        existing = frozenset(job)
        earlier = {each: then for each, then in self._had[number].items() if each in existing}
        self._had[number] = earlier | dict.fromkeys(recipients, existing)

    def add_group(self, number: int, group: int, job: Sequence[Descendant]) -> None:
        """Record that another sender, such as the terminal, has signalled a process group.

        A process that ignores the signal now may have begun to do so in its handler. It gets the
        grace period before SIGTERM, unless a shell has evidently started it in the background.
        """
        recipients = [each for each in job if each.group() == group]
        for each in [*recipients]:
            ignored = each.ignored_signals()
            if number in TERMINAL_SIGNALS and ignored.issuperset(TERMINAL_SIGNALS):
                recipients.remove(each)
            elif number in ignored and number != signal.SIGTERM:
                self._doubted_until[each] = time.monotonic() + self._grace_s
        self.add(number, recipients, job)

    def is_due(self) -> bool:
        """Return whether `signal_others` has work to do, although no process has exited."""
        return any(until <= time.monotonic() for until in self._doubted_until.values())

    def signal_others(self, number: int, job: Sequence[Descendant]) -> None:
        """Signal the processes of `job`, which has parents first, that have not had the signal.

        A process that ignores the signal gets SIGTERM. A process that a recipient has started since
        the signal is part of the recipient's shutdown, and is spared while the recipient runs.
        """
        had = self._had[number]
        for each, until in [*self._doubted_until.items()]:
            if until <= time.monotonic():
                del self._doubted_until[each]
                had.pop(each, None)
        existing = frozenset(job)
        stopping: dict[int | None, frozenset[Descendant]] = {}
        others: dict[int, list[Descendant]] = defaultdict(list)
        for each in job:
            if each in had:
                stopping[each.entry] = had[each]
            elif (then := stopping.get(each.parent_entry())) and each not in then:
                stopping[each.entry] = then
            else:
                had[each] = existing
                if number not in each.ignored_signals():
                    others[number].append(each)
                elif each not in self._had[signal.SIGTERM]:
                    others[signal.SIGTERM].append(each)
        for chosen, processes in others.items():
            for each in processes:
                each.signal(chosen)
