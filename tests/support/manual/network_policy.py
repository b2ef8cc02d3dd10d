"""The manual's network policy, and the commands that put it in place of that of release 2.0.0."""

from tests.harness.paths import ROOT
from tests.support.manual.doc_examples import blocks

(REPLACEMENT,) = blocks((ROOT / "docs/kubernetes-manifest.md").read_text(), "yaml")
(REPLACE_OLD_POLICY,) = (
    block
    for block in blocks((ROOT / "docs/reference/helm-chart.md").read_text(), "sh")
    if "networkpolicy" in block
)
