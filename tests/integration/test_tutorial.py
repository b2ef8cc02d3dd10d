"""The commands of the tutorial, run in a shell in the order of the page."""

from reader import ROOT, new_reader


def test_the_tutorial_does_what_it_says(tmp_path):
    with new_reader(tmp_path) as reader:
        reader.follow((ROOT / "docs/tutorial.md").read_text())

    assert list(reader.folder.glob("runs/*/timeline.html"))
