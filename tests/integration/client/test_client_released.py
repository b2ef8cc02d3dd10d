"""Programs written against released versions find all that they call."""

import json
from importlib import import_module

import griffe
import pytest

from scripts.reference.python_api import PAGES
from tests.harness.commands import run_python
from tests.harness.releases import RELEASES, environment_of, folder_of
from tests.support.client import signatures

INNER = {".operations.attach", ".operations.id_of", ".operations.Held.check"}
"""Internal functions of released clients, which are not public despite their names."""
INNER_OF_LOCKS = {
    f".{lock}.{method}"
    for lock in ("Lock", "AsyncLock")
    for method in (
        *("suspend_cancellation", "resume_cancellation", "prepare"),
        *("commit_started", "commit_applied", "commit_failed"),
    )
}
"""Every release that had these methods marked them as internal, and no recipe or page used them."""
PUBLIC_MODULES = {"kvraft_client.errors", *(name for _, names in PAGES.values() for name in names)}


def public_names(module):
    """Yield (module, name) for all that the public modules of a released package export."""
    if module.path in PUBLIC_MODULES:
        own = [
            name
            for name, each in module.members.items()
            if not each.is_alias and (each.is_class or each.is_function)
        ]
        yield from (
            (module.path, str(name)) for name in module.exports or own if str(name)[0] != "_"
        )
    for each in module.members.values():
        if not each.is_alias and each.is_module:
            yield from public_names(each)


@pytest.mark.parametrize("release", RELEASES)
def test_each_released_import_path_works(release):
    package = griffe.load("kvraft_client", search_paths=[folder_of(release) / "client"])
    names = set(public_names(package))

    gone = {f"{path}.{name}" for path, name in names if not hasattr(import_module(path), name)}

    assert len(names) > 100
    assert {each.removeprefix("kvraft_client") for each in gone} <= INNER | {".operations.Held"}


@pytest.mark.parametrize("release", RELEASES)
def test_each_function_takes_what_it_took(release):
    asked = run_python(signatures.__file__, env=environment_of(release))
    assert asked.returncode == 0, asked.stderr
    before, now = json.loads(asked.stdout), signatures.signatures()

    assert before.keys() - now.keys() <= INNER | INNER_OF_LOCKS
    assert len(before) > 200
    for name in before.keys() & now.keys():
        parameters = before[name]
        assert {each: now[name].get(each) for each in parameters} == parameters, name
        added = {each: how for each, how in now[name].items() if each not in parameters}
        assert all(kind == "KEYWORD_ONLY" and default for kind, default in added.values()), name
