"""Raises a clear error when a program tries to pickle an object that works only in the process that
created it.
"""

from typing import ClassVar, NoReturn, Self


class ProcessLocal:
    """Base class of objects that own connections, threads or tasks.

    `pickle` and `copy.deepcopy` raise a TypeError that says what to pass instead. `copy.copy`
    returns a shallow copy, as for any other object.
    """

    _instead_of_pickling: ClassVar[str]
    """The advice that ends the error message, such as "Pass lease.id instead"."""

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f"cannot pickle or deep-copy {type(self).__name__!r} object: it only works in the "
            f"process that created it. {self._instead_of_pickling}"
        )

    def __copy__(self) -> Self:
        duplicate = object.__new__(type(self))
        vars(duplicate).update(vars(self))
        return duplicate
