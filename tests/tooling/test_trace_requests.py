"""`scripts/trace_requests.py`: a map of the files that a request runs through."""

import re
import runpy

from tests.harness.paths import ROOT

SCRIPT = ROOT / "scripts/trace_requests.py"


def test_it_counts_the_files_of_each_request(capsys):
    runpy.run_path(str(SCRIPT), run_name="__main__")

    lines = re.findall(r"^(.+): (\d+) files$", capsys.readouterr().out, re.MULTILINE)
    assert [name for name, _ in lines] == ["cas", "lock", "put with its watch event"]
    assert all(int(count) > 10 for _, count in lines)
