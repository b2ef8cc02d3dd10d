"""The parts of a result that the store has left out, which must never look empty."""

from typing import Any, NoReturn


class ValueOmitted(LookupError):  # noqa: N818 - the public exception names have no "Error" suffix
    """The program has read a part of a result that the store left out.

    The store omits values from a listing with `keys_only`, from a response above 1.5 MiB, and from
    a result above 4 KiB that it keeps for retries. The call itself has not failed, so do not repeat
    it. Read the keys instead, as the message says.
    """


class _Omitted:
    """Takes the place of an omitted tuple, and raises an error wherever a tuple would be read."""

    def __repr__(self) -> str:
        return "<omitted>"

    def __reduce__(self) -> str:
        return "OMITTED"

    def _refuse(self, *_: object) -> NoReturn:
        raise ValueOmitted(
            "the store has omitted this part of the result, because it was too large to keep for a "
            "retry: read the keys with get or get_many"
        )

    __bool__ = __len__ = __iter__ = __getitem__ = __contains__ = _refuse


OMITTED: Any = _Omitted()
