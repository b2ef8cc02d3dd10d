"""The README's partition, and the examples of docs/writing-partition-tests.md."""

import pytest

from tests.harness.paths import ROOT
from tests.support.manual.reader import new_reader, section
from tests.support.processes.dev_clusters import TOXIPROXY_SERVERS, choosing


def test_the_partition_of_the_readme(tmp_path):
    with new_reader(tmp_path) as reader:
        reader.environment |= choosing("real")  # in CI, the tutorial's test has the built-in server
        reader.follow(section("README.md", "Partition the cluster"))


@pytest.mark.tier("release")
@pytest.mark.parametrize("server", TOXIPROXY_SERVERS)
def test_the_examples_of_the_guide(tmp_path, server):
    with new_reader(tmp_path) as reader:
        reader.environment |= choosing(server) | {"no_proxy": "127.0.0.1"}
        output = reader.follow((ROOT / "docs/writing-partition-tests.md").read_text())

    assert ("embedded" in output) == (server == "embedded")
