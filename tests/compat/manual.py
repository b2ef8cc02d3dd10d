"""The manual's examples for etcd's API, with the addresses of a test cluster."""

import re

from tests.harness.cluster import Cluster
from tests.harness.paths import ROOT
from tests.support.manual.doc_examples import blocks

ADDRESS = re.compile(r"\d+\.\d+\.\d+\.(\d+):\d+")


def example(page: str, language: str, cluster: Cluster) -> str:
    """Return the page's only block that mentions etcd. Host number N becomes node N."""
    (block,) = [each for each in blocks((ROOT / page).read_text(), language) if "etcd" in each]
    return ADDRESS.sub(lambda found: cluster[int(found[1]) - 1].endpoint, block)
