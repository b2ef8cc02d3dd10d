"""MkDocs hooks that build the site from pages that are written to be read in the repository.

The hooks add the pages in the repository's root, and the files for operators that pages link to.
"""

import os
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
ROOT_PAGES = sorted(ROOT.glob("*.md"))
DOWNLOADS = sorted(
    path for each in ("monitoring/*", "deploy/*.*", "deploy/compose/*") for path in ROOT.glob(each)
)
CODE_OR_LINK = re.compile(
    r"^```.*?^```|\[([^][]*)\]\(([^)#:\s]+)(#[^)]*)?\)", re.MULTILINE | re.DOTALL
)


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the files outside docs/ to the site, at the paths that they have in the repository."""
    for path in ROOT_PAGES + DOWNLOADS:
        name = path.relative_to(ROOT).as_posix()
        files.append(File.generated(config, name, abs_src_path=str(path)))
    return files


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Point each relative link to its file in the site. A link to source code becomes text."""
    source = Path(page.file.abs_src_path).parent
    folder = (DOCS / page.file.src_uri).parent

    def translate(match: re.Match[str]) -> str:
        text, link, anchor = match.groups("")
        if not link:
            return match[0]
        target = (source / link).resolve()
        if target in ROOT_PAGES + DOWNLOADS:
            target = DOCS / target.relative_to(ROOT)
        if not target.is_relative_to(DOCS):
            return text
        return f"[{text}]({os.path.relpath(target, folder)}{anchor})"

    return CODE_OR_LINK.sub(translate, markdown)
