"""Values of 1.5 MiB pass through every path of kvraft's own API, on real nodes."""

from itertools import islice
from random import Random

import pytest

from tests.harness.waiting import LIMIT_S
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("forked_nodes")]

KEY = "k" * 2_048
VALUES = [Random(seed).randbytes(3 << 19) for seed in range(3)]


def test_the_largest_values_are_replicated_watched_exported_and_restored(machines, tmp_path):
    machines.start()
    for machine, value in zip(machines, VALUES, strict=True):  # two nodes forward
        with machine.client() as kv:
            kv.put(KEY, value)
    machines.kill()
    machines.start()

    n1 = machines["n1"]
    with n1.client() as kv:
        created = kv.get(KEY).create_revision
        assert kv.get(KEY, revision=created).value == VALUES[0]
        with kv.watch(KEY, start_revision=created + 1, previous=True) as watch:
            changes = [(each.previous.value, each.entry.value) for each in islice(watch, 2)]
        assert changes == [(VALUES[0], VALUES[1]), (VALUES[1], VALUES[2])]
        kv.put("other", VALUES[0])
        kv.snapshot(tmp_path / "backup")
        options = ("--endpoints", n1.endpoint, "--timeout", str(LIMIT_S))
        exported = kvraft(*options, "list", "-o", "json")
        assert exported.exit_code == 0, exported.stderr
        (tmp_path / "export").write_text(exported.stdout)
        kv.delete(KEY)
        imported = kvraft(*options, "import", str(tmp_path / "export"))
        assert imported.exit_code == 0, imported.output
        assert kv.get(KEY).value == VALUES[2]
    machines.kill()

    restored = machines.add("restored", "n1")
    restored.serve("--single", "--restore", str(tmp_path / "backup"))
    with restored.client() as kv:
        assert [entry.value for entry in kv.list()] == [VALUES[2], VALUES[0]]
