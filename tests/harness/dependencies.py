"""Ends pytest with one sentence if its environment lacks the dependencies of the tests."""

import sys
from importlib.util import find_spec


def require_modules(*names: str) -> None:
    """Exit unless all modules are installed. pytest would print a traceback for an exception."""
    if missing := [name for name in names if find_spec(name) is None]:
        sys.exit(
            f"This Python lacks {missing[0]}, which the tests need: run `make test`, which "
            "installs the test dependencies into .venv, and from then on `.venv/bin/pytest`."
        )
