"""Finds figures in the manual, whatever the wording around them."""

import re


def missing_figures(page: str, *facts: tuple[str, ...]) -> list[tuple[str, ...]]:
    """Return the facts that no paragraph states. A fact is a subject, followed by its figures."""
    paragraphs = [" ".join(each.lower().split()) for each in page.split("\n\n")]

    def states(paragraph: str, part: str) -> bool:
        return re.search(rf"(?<![\w,.]){re.escape(part.lower())}", paragraph) is not None

    return [it for it in facts if not any(all(states(p, part) for part in it) for p in paragraphs)]
