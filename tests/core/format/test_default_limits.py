"""The defaults of limits, which depend on the cluster version and on `SetDefaults`."""

import pytest

from kvraft.core.format.commands import SetDefaults
from kvraft.core.format.limits import default_limits
from tests.support.core.states import apply, encoding, loaded, upgraded


@pytest.mark.parametrize("version", [5, 6, 7])
def test_an_upgraded_cluster_has_the_defaults_of_its_version(version):
    assert upgraded(version).store.limits == default_limits(version)


@pytest.mark.parametrize(("limits", "size"), [({}, 96 << 20), ({"history_bytes": 9_000}, 9_000)])
def test_a_new_default_applies_unless_the_limit_was_changed(limits, size):
    machine = upgraded(6, **limits)
    apply(machine, SetDefaults(96 << 20))

    assert (machine.store.limits.history_bytes, machine.store.limits.default_history_bytes) == (
        size,
        96 << 20,
    )
    assert loaded(encoding(machine)).store.limits == machine.store.limits
