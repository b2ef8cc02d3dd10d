"""The commands of the tutorial, run in a shell in the order of the page."""

import pytest

from tests.harness.paths import ROOT
from tests.support.manual.reader import new_reader, section
from tests.support.processes.dev_clusters import TOXIPROXY_SERVERS, choosing

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("forked_nodes")]

PAGE = "docs/tutorial.md"


@pytest.mark.parametrize("server", TOXIPROXY_SERVERS)
def test_the_tutorial_does_what_it_says(tmp_path, server):
    partition = section(PAGE, "6. Run a partition test")  # test_readme_examples.py checks it
    with new_reader(tmp_path) as reader:
        reader.environment |= choosing(server)
        output = reader.follow((ROOT / PAGE).read_text().replace(partition, ""))

        assert [node.pid() for node in reader.cluster.nodes] == [None] * 3
        assert reader.cluster.proxy.pid() is None
        assert ("embedded" in output) == (server == "embedded")
