"""The race finder's exceptions."""


class RaceFound(AssertionError):  # noqa: N818 - a finding, named like the client's errors
    """The scenario fails in one order of its calls. The message lists these calls, and `__cause__`
    is the failed assertion or the function's exception.

    Attributes:
        replay: The argument with which `find_races` runs exactly this order.
    """

    replay = ""


class SearchError(Exception):
    """The race finder has no verdict, because the scenario hangs, behaves differently in a replay,
    uses an unsupported call, or has more than `max_runs` orders.
    """


class EndlessRun(SearchError):  # noqa: N818 - reported as a SearchError
    """A function has not returned after the greatest number of turns."""


class RunOver(BaseException):
    """Unwinds the threads that are still waiting at the end of a run."""
