"""The README's partition, and the examples of docs/writing-partition-tests.md."""

import pytest

from tests.harness import tools
from tests.harness.paths import ROOT
from tests.support.manual.doc_examples import blocks
from tests.support.manual.reader import new_reader, section
from tests.support.processes.dev_clusters import TOXIPROXY_SERVERS, choosing

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

PAGE = "docs/writing-partition-tests.md"
VERDICT = "A verdict for a program in any language"


def test_the_partition_of_the_readme(tmp_path):
    with new_reader(tmp_path) as reader:
        reader.environment |= choosing("real")  # the tutorial's test has the built-in server
        reader.follow(section("README.md", "Partition the cluster"))


@pytest.mark.tier("release")
@pytest.mark.parametrize("server", TOXIPROXY_SERVERS)
def test_the_examples_of_the_guide(tmp_path, server):
    with new_reader(tmp_path) as reader:
        reader.environment |= choosing(server) | {"no_proxy": "127.0.0.1"}
        output = reader.follow((ROOT / PAGE).read_text().replace(section(PAGE, VERDICT), ""))

    assert ("embedded" in output) == (server == "embedded")


@pytest.mark.tier("release")
@pytest.mark.timeout(900)  # the first use installs the TypeScript client
def test_a_program_in_another_language_gets_a_verdict(tmp_path):
    text = section(PAGE, VERDICT)
    with new_reader(tmp_path) as reader:
        (reader.folder / "build").mkdir()
        (reader.folder / "build/typescript").symlink_to(tools.reference_client("typescript"))
        (reader.folder / "verdict.sh").write_text(*blocks(text, "sh"))
        reader.follow(text)

        history = (reader.folder / "history.jsonl").read_text()
        assert '"succeeded":true' in history
        (reader.folder / "forged").write_text(history.replace(":true}}", ":false}}"))
        assert "invalid" in reader.run("sh verdict.sh cat forged", status=1).lower()
