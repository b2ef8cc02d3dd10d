"""Keeps the former paths of internal modules, which released recipes and pickles name."""

import sys
from importlib import import_module
from types import ModuleType
from typing import Any

MOVED = {
    "config": "_config.connection",
    "environment": "_process.environment",
    "policy": "_policy",
    "policy.failure": "_policy.retry",
    "policy.identity": "_policy.identity",
    "policy.lease_state": "_policy.progress",
    "policy.progress": "_policy.progress",
    "policy.retry": "_policy.retry",
    "requests": "_wire.requests",
}


class _Alias(ModuleType):
    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):  # tools that scan `sys.modules` must not cause imports
            raise AttributeError(name)
        package, _, path = self.__name__.partition(".")
        return getattr(import_module(f"{package}.{MOVED[path]}"), name)


def register() -> None:
    """Make the former paths importable. Each loads its module on first use."""
    for path in MOVED:
        sys.modules[f"kvraft_client.{path}"] = _Alias(f"kvraft_client.{path}")
