"""Collects the sources of the site in build/pages/, from which Zensical builds it.

The pages are written to be read in the repository. The site also needs the pages in the
repository's root, and the files for operators that pages link to.
"""

import os
import re
import shutil
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
STAGE = ROOT / "build/pages"
OUTSIDE_DOCS = (
    "*.md",
    "benchmarks/README.md",
    "monitoring/*",
    "deploy/*.*",
    "deploy/compose/*",
    "deploy/chart/values.yaml",
)
CODE_OR_LINK = re.compile(
    r"^```.*?^```|\[([^][]*)\]\(([^)#:\s]+)(#[^)]*)?\)", re.MULTILINE | re.DOTALL
)


def site_paths() -> dict[Path, Path]:
    """Return the path in the site of each file that the site includes."""
    inside = {path: path.relative_to(DOCS) for path in DOCS.rglob("*") if path.is_file()}
    outside = {path: path.relative_to(ROOT) for each in OUTSIDE_DOCS for path in ROOT.glob(each)}
    return inside | outside


def with_site_links(page: Path, paths: dict[Path, Path]) -> str:
    """Point each relative link to its file in the site. A link to source code becomes text."""

    def translate(match: re.Match[str]) -> str:
        text, link, anchor = match.groups("")
        if not link:
            return match[0]
        target = (page.parent / link).resolve()
        if target in paths:
            return f"[{text}]({os.path.relpath(paths[target], paths[page].parent)}{anchor})"
        return text if target.exists() else match[0]  # the build reports a broken link

    return CODE_OR_LINK.sub(translate, page.read_text())


def main() -> None:
    """Replace the contents of `STAGE`."""
    shutil.rmtree(STAGE, ignore_errors=True)
    paths = site_paths()
    for source, path in paths.items():
        (STAGE / path).parent.mkdir(parents=True, exist_ok=True)
        if source.suffix == ".md":
            (STAGE / path).write_text(with_site_links(source, paths))
        else:
            shutil.copyfile(source, STAGE / path)


if __name__ == "__main__":
    main()
