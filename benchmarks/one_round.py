"""Runs one part of the benchmark suite on the PYTHONPATH, and writes its rows to a JSON file.

`versus_release` runs this file by its path, also with a release's suite, so the file may import
only names that the release has too. The arguments are the part, `FULL` or `QUICK`, a Python
literal with the sizes to change, and the output file.
"""

import ast
import json
import sys
from contextlib import closing
from dataclasses import asdict, replace
from pathlib import Path

from benchmarks import one_loop, sizes
from benchmarks.__main__ import PARTS


def main(part: str, base: str, changes: str, file: str) -> None:
    """Run the part without progress bars. Sizes that the suite does not have are ignored."""
    given = getattr(sizes, base)
    known = {name: x for name, x in ast.literal_eval(changes).items() if hasattr(given, name)}
    with closing(one_loop):
        rows = PARTS[part](lambda *_: lambda: None, replace(given, **known))
    Path(file).write_text(json.dumps([asdict(row) for row in rows]))


if __name__ == "__main__":
    main(*sys.argv[1:])
