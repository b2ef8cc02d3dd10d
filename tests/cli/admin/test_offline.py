"""What reads or changes the directory of a node that must not run."""

import logging
from contextlib import closing
from pathlib import Path

import pytest

from kvraft.datadir.open_disk import open_contents, refuse_stopped
from kvraft.storage.directory import DataDirectory
from kvraft.storage.disk import OsDisk
from kvraft.storage.errors import StorageError
from kvraft.storage.node_metadata import NodeMetadata

pytestmark = pytest.mark.tier("slow")


@pytest.fixture
def directory(tmp_path):
    """The directory of a node that runs."""
    path = str(tmp_path / "data")
    opened = DataDirectory.open(OsDisk(), path, "n1", rejoin=False, new_disk_id=1)
    yield opened
    opened.close()


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        (["resume"], "there is nothing to resume"),
        (
            ["snapshot", "save", "backup"],
            "omit --data-dir to use the running node, or stop the node first",
        ),
    ],
)
def test_a_node_that_runs_is_named(kvraft, directory, words, advice):
    told = kvraft(*words, "--data-dir", directory.path)

    assert told.exit_code == 1
    assert f"{directory.path}: n1 is running: {advice}" in told.stderr


@pytest.mark.parametrize("words", [["hash"], ["snapshot", "save", "backup"]])
def test_the_error_for_damaged_data_advises_another_node_not_a_cluster(kvraft, directory, words):
    directory.close()
    open_contents(OsDisk(), directory)
    Path(directory.snapshot_path, "CURRENT").write_bytes(b"rotten")

    told = kvraft(*words, "--data-dir", directory.path)

    assert "is damaged" in told.stderr
    assert "read another node's directory" in told.stderr
    assert "--rejoin" not in told.stderr


def test_of_several_directories_none_may_run_be_named_twice_or_be_none(kvraft, directory, tmp_path):
    def told(*paths):
        words = [word for path in paths for word in ("--data-dir", str(path))]
        return " ".join(kvraft("snapshot", "save", str(tmp_path / "backup"), *words).stderr.split())

    other = DataDirectory.open(OsDisk(), f"{tmp_path}/n2", "n2", rejoin=False, new_disk_id=2)
    other.close()

    assert "is locked by another process" in told(other.path, directory.path)
    directory.close()
    assert "given twice" in told(directory.path, f"{directory.path}/../data")
    assert "not the data directory of a node" in told(directory.path, tmp_path / "mistyped")
    assert "none of these nodes had joined" in told(other.path, directory.path)
    assert {each.name for each in tmp_path.iterdir()} == {"data", "n2"}


def test_the_help_of_an_irreversible_command_says_so(kvraft):
    assert "This cannot be undone" in kvraft("bootstrap", "--help").stdout


def test_a_node_that_was_not_stopped_is_reported(kvraft, directory):
    directory.close()

    told = kvraft("resume", "--data-dir", directory.path)

    assert (told.exit_code, "nothing to resume, as n1 did not halt" in told.stderr) == (1, True)


def test_a_node_that_was_stopped_may_start_again(kvraft, directory):
    directory.facts.save(NodeMetadata(stopped="n2 has another history"))
    directory.close()
    with pytest.raises(StorageError, match="n1 stopped because n2 has another history"):
        refuse_stopped(directory)

    told = kvraft("resume", "--data-dir", directory.path)

    assert (told.exit_code, "n2 has another history" in told.output) == (0, True)
    again = DataDirectory.open(OsDisk(), directory.path, "n1", rejoin=False, new_disk_id=0)
    with closing(again):
        refuse_stopped(again)


def test_a_directory_that_went_while_its_node_ran_is_named_last(directory, tmp_path, caplog):
    opened = open_contents(OsDisk(), directory)
    with caplog.at_level(logging.CRITICAL, "kvraft"):
        opened.prepare_for_the_next_start()
        assert caplog.messages == []
        (tmp_path / "data").rename(tmp_path / "elsewhere")
        opened.prepare_for_the_next_start()

    [told] = caplog.messages
    assert told == (
        f"the data in {directory.path} is gone: it was deleted, moved or unmounted while the "
        "node was running; put it back, or start the node with --rejoin if other "
        "members have the data"
    )
