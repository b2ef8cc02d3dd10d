"""Turns the outcome of a command into its result, or into the error of the call."""

from kvraft.api.common.errors import failure_error, refused_error
from kvraft.core.format.results import Refused, Replayed, Result
from kvraft.replica.outcomes import Answer, RequestFailure


def result_of[R: Result](answer: Answer | RequestFailure, kind: type[R]) -> R:
    """Return a command's result, which is the same for a retry as for the first attempt. Raise
    CallError if the command failed.
    """
    if isinstance(answer, RequestFailure):
        raise failure_error(answer)
    result = answer.result.result if isinstance(answer.result, Replayed) else answer.result
    if isinstance(result, Refused):
        raise refused_error(result)
    assert isinstance(result, kind), result
    return result
