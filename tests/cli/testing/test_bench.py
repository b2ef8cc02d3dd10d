"""bench: what is refused before anything is measured, and what is told of errors."""

import pytest

pytestmark = pytest.mark.tier("slow")


@pytest.mark.parametrize("callers", ["0", "", "x", "1,,2", "-1", "4097", "1;2", "²"])
def test_numbers_of_callers_are_checked(kvraft, node, callers):
    done = kvraft("bench", "--callers", callers)

    assert done.exit_code == 1
    assert "'--callers'" in done.stderr
    assert node.calls == []


def test_an_output_file_in_a_missing_folder_is_refused_first(kvraft, node, tmp_path):
    done = kvraft("bench", "--json", str(tmp_path / "none" / "figures.json"))

    assert done.exit_code == 1
    assert "there is no directory" in done.stderr
    assert node.calls == []


def test_an_unreachable_cluster_is_one_line_of_error(kvraft, closed_port):
    done = kvraft("bench", "--endpoints", closed_port, "--timeout", "0.3", "--seconds", "0.1")

    assert done.exit_code == 1
    assert done.stdout == ""
    first, *rest = done.stderr.splitlines()
    assert "could not delete" in first
    assert [line.startswith("kvraft: error: ") for line in rest] == [True]
