"""The README's partition, and the examples of docs/writing-partition-tests.md."""

import pytest

from tests.harness.paths import ROOT
from tests.harness.tiers import sampled
from tests.support.manual.reader import new_reader, section
from tests.support.processes.dev_clusters import TOXIPROXY_SERVERS, choosing


@pytest.mark.parametrize("server", sampled(TOXIPROXY_SERVERS, "real"))
def test_the_readme_and_then_the_guide(tmp_path, server):
    with new_reader(tmp_path) as reader:
        reader.environment |= choosing(server) | {"no_proxy": "127.0.0.1"}
        reader.follow(section("README.md", "Partition the cluster"))
        output = reader.follow((ROOT / "docs/writing-partition-tests.md").read_text())

    assert ("embedded" in output) == (server == "embedded")
