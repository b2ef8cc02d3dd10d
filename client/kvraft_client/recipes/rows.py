"""Builds the SQL statements for a row that stores a fencing token, for any DB-API driver."""
# ruff: noqa: S608 - only validated identifiers are formatted into the statements

import re
from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from kvraft_client.errors import InvalidRequest, NotApplied

Statement = tuple[str, tuple[object, ...] | dict[str, object]]
"""The arguments of `execute`: SQL text and its parameters."""

_PLACEHOLDERS = {
    "qmark": "?",
    "numeric": ":{number}",
    "named": ":p{number}",
    "format": "%s",
    "pyformat": "%(p{number})s",
}
_NAME = r'(?:[^\W\d]\w*|"[\w -]+"|`[\w -]+`)'
_COLUMN, _TABLE = re.compile(_NAME), re.compile(rf"{_NAME}(?:\.{_NAME})*")


class RowNotFound(NotApplied, LookupError):  # noqa: N818 - named like the client's other errors
    """The table has no row with the given key."""

    reason = "ROW_NOT_FOUND"


class Database(Protocol):
    """A DB-API cursor, or a connection whose `execute` method returns a cursor."""

    def execute(self, statement: Any, parameters: Any, /) -> Any:
        """Execute one statement."""


class RowStatements:
    """Builds the SQL statements for one row. To prevent SQL injection, table and column names are
    validated, and values are passed as parameters.
    """

    def __init__(self, table: str, key: Mapping[str, object], column: str, paramstyle: str) -> None:
        """Validate the arguments, which are those of `FencedRow`."""
        if not isinstance(key, Mapping):
            raise TypeError(f'key must be a mapping such as {{"id": 7}}, not {type(key).__name__}')
        if paramstyle not in _PLACEHOLDERS:
            raise InvalidRequest(
                f"unknown paramstyle {paramstyle!r}: use one of {', '.join(_PLACEHOLDERS)}"
            )
        self._table, self._column = _identifier(table, _TABLE), _identifier(column)
        self._key, self._paramstyle = dict(key), paramstyle
        self._matches = [f"{_identifier(name)} = ?" for name in key]
        self.label = f"row {self._key} of {table}" if key else f"the row of {table}"

    def claim(self, token: int) -> Statement:
        """Return the UPDATE that stores a fencing token in the row, unless the row has a newer
        token.
        """
        where = self._where(f"({self._column} IS NULL OR {self._column} <= ?)")
        text = f"UPDATE {self._table} SET {self._column} = ?{where}"
        return self._bind(text, token, *self._key.values(), token)

    def read(self, columns: Sequence[str], token: int) -> Statement:
        """Return the SELECT that reads columns only if the row still has the given fencing
        token.
        """
        names, where = ", ".join(map(_identifier, columns)), self._where(f"{self._column} = ?")
        return self._bind(f"SELECT {names} FROM {self._table}{where}", *self._key.values(), token)

    def read_token(self) -> Statement:
        """Return the SELECT that reads the fencing token stored in the row."""
        text = f"SELECT {self._column} FROM {self._table}{self._where()}"
        return self._bind(text, *self._key.values())

    def update(self, values: Mapping[str, object], token: int) -> Statement:
        """Return the UPDATE that writes columns only if the row still has the given fencing
        token.
        """
        if not values:
            raise InvalidRequest("update() has nothing to write: pass at least one column=value")
        if _unquoted(self._column) in map(_unquoted, values):
            raise InvalidRequest(
                f"cannot update {self._column}: only claim() may write the fencing token"
            )
        assignments = ", ".join(f"{_identifier(name)} = ?" for name in values)
        text = f"UPDATE {self._table} SET {assignments}{self._where(f'{self._column} = ?')}"
        return self._bind(text, *values.values(), *self._key.values(), token)

    def ambiguous(self, count: int) -> InvalidRequest:
        """Return the error for a row key that matches more than one row."""
        return InvalidRequest(
            f"key {self._key} matches {count} rows of {self._table}: pass a unique key"
        )

    def _where(self, *conditions: str) -> str:
        joined = " AND ".join([*self._matches, *conditions])
        return f" WHERE {joined}" if joined else ""

    def _bind(self, text: str, *values: object) -> Statement:
        """Replace each `?` with the driver's placeholder. Validated identifiers contain no `?`."""
        placeholder = _PLACEHOLDERS[self._paramstyle]
        numbered = dict(enumerate(values, 1))
        text = text.replace("?", "{}").format(*(placeholder.format(number=n) for n in numbered))
        if self._paramstyle in {"named", "pyformat"}:
            return text, {f"p{number}": value for number, value in numbered.items()}
        return text, values


def _identifier(name: str, pattern: re.Pattern[str] = _COLUMN) -> str:
    if not pattern.fullmatch(name):
        raise InvalidRequest(
            f"{name!r} is not an SQL identifier: use letters, digits and underscores, in quotes if "
            "the database needs them"
        )
    return name


def _unquoted(name: str) -> str:
    return name.strip('"`').lower()
