"""MkDocs hooks that build the site from pages that are written to be read in the repository.

The hooks add the pages in the repository's root, and translate links that leave docs/.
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
CODE_OR_LINK = re.compile(r"^```.*?^```|\]\(([^)#:\s]+)(?=[)#])", re.MULTILINE | re.DOTALL)


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the pages in the repository's root to the top level of the site."""
    for path in ROOT_PAGES:
        files.append(File.generated(config, path.name, abs_src_path=str(path)))
    return files


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, **_: object) -> str:
    """Point each relative link to its page in the site, or to its file in the repository."""
    source = Path(page.file.abs_src_path).parent
    folder = (DOCS / page.file.src_uri).parent

    def translate(match: re.Match[str]) -> str:
        if match[1] is None:
            return match[0]
        target = (source / match[1]).resolve()
        if target in ROOT_PAGES:
            target = DOCS / target.name
        if target.is_relative_to(DOCS):
            return f"]({os.path.relpath(target, folder)}"
        return f"]({config.repo_url}/blob/main/{target.relative_to(ROOT)}"

    return CODE_OR_LINK.sub(translate, markdown)
