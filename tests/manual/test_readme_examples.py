"""The README's three uses run on real nodes, and print what the README shows."""

import re
from contextlib import closing
from http.client import HTTPConnection

import pytest

from tests.support.manual.reader import new_reader, section, shows


@pytest.fixture
def reader(tmp_path):
    with new_reader(tmp_path) as made:
        yield made


def test_launch_a_cluster_compare_and_set_and_undo(reader):
    output = reader.follow(section("README.md", "Launch a cluster"))

    roles = re.findall(r"^ n\d +\S+ +(\w+)", reader.run("kvraft status"), re.MULTILINE)
    assert sorted(roles) == ["follower", "follower", "leader"]
    with closing(HTTPConnection(re.search(r"http://(\S+)/", output)[1])) as console:
        console.request("GET", "/")
        assert b"<html" in console.getresponse().read()

    reader.follow(section("README.md", "Compare-and-set over gRPC"))
    reader.follow(section("README.md", "Undo a mistake"))
    assert reader.run("kvraft get seat/14C --raw").strip() == "alice"

    reader.run("make down")
    assert [node.pid() for node in reader.cluster.nodes] == [None] * 3


def without_numbers(output):
    """Mask the numbers, and the plural endings that depend on them.

    On a busy machine, the headline also gives the planned duration of a run that took longer.
    """
    output = re.sub(r" instead of \d+ s", "", output)
    return re.sub(r"\d+", "0", re.sub(r"s\b", "", output))


def test_run_a_partition_test(reader):
    output = reader.follow(section("README.md", "Run a partition test"), without_numbers)

    assert re.search(r"the majority committed [1-9]", output)
    assert "split-brain" in (reader.folder / re.search(r"report +(.+)", output)[1]).read_text()
    tutorial = section("docs/tutorial.md", "6. Run a partition test")
    assert shows(tutorial.split("$ make partition\n")[1].split("```")[0], output)


@pytest.mark.parametrize(
    ("shown", "is_shown"),
    [("not ...\n...\nbob", True), ("swapped", False), ("bob\nalice", False), ("bob\nbob", False)],
)
def test_shown_lines_must_be_whole_and_in_order(shown, is_shown):
    assert shows(shown, "not swapped\nalice\nbob\n") == is_shown
