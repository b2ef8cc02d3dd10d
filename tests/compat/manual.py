"""The manual's examples for etcd's API, with the addresses of a test cluster."""

import re
from collections.abc import Sequence
from pathlib import Path

from doc_examples import blocks

ROOT = Path(__file__).resolve().parents[2]
ADDRESS = re.compile(r"\d+\.\d+\.\d+\.(\d+):\d+")


def example(page: str, language: str, endpoints: Sequence[str]) -> str:
    """Return the page's only block that mentions etcd. Host number N becomes endpoint N."""
    (block,) = [each for each in blocks((ROOT / page).read_text(), language) if "etcd" in each]
    return ADDRESS.sub(lambda found: endpoints[int(found[1]) - 1], block)
