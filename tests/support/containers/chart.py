"""A release of the Helm chart, and the parts of docs/kubernetes.md that several tests use."""

import base64
import os
import re

import yaml

from tests.harness.paths import ROOT
from tests.support.manual.doc_examples import blocks

PAGE = (ROOT / "docs/kubernetes.md").read_text()
ADD_APPLICATION = blocks(PAGE, "sh")[2]
(APPLICATION,) = map(yaml.safe_load, blocks(PAGE, "yaml"))
(HOOK_LOG,) = re.findall(r"`(kubectl logs [^`]+)`", PAGE)
OLD_IMAGE = os.environ.get("KVRAFT_TEST_LAST_IMAGE")


def kvraft(kube, words):
    return kube.run(f"kubectl exec deploy/kvraft-admin -- kvraft --timeout 60 {words}")


def secrets_of(kube):
    """Return the text of each file of the chart's Secrets."""
    found = kube.get("secrets --selector app.kubernetes.io/part-of=kvraft")["items"]
    return {
        f"{each['metadata']['name']}/{file}": base64.b64decode(text).decode()
        for each in found
        for file, text in each.get("data", {}).items()
    }
