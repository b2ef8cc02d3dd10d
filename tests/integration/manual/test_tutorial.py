"""The commands of the tutorial, run in a shell in the order of the page."""

from tests.harness.paths import ROOT
from tests.support.manual.reader import new_reader, section

PAGE = "docs/tutorial.md"


def test_the_tutorial_does_what_it_says(tmp_path):
    partition = section(PAGE, "6. Run a partition test")  # tests/readme checks this section
    with new_reader(tmp_path) as reader:
        reader.follow((ROOT / PAGE).read_text().replace(partition, ""))

        assert [node.pid() for node in reader.cluster.nodes] == [None] * 3
