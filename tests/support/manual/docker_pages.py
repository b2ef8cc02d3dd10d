"""The Docker commands and files that the manual shows."""

import re

from tests.harness.paths import ROOT
from tests.support.manual.doc_examples import blocks


def page(name):
    return (ROOT / name).read_text()


def only(texts, word):
    """Return the one text that contains a word."""
    (text,) = [each for each in texts if word in each]
    return text


def inline(name):
    """Return the Docker command that a page shows within a sentence."""
    (command,) = re.findall(r"`([^`\n]*docker (?:run|compose up) [^`\n]*)`", page(name))
    return command


COMPOSE = "docs/compose.md"
PROCEDURES = blocks(page(COMPOSE), "sh")
(
    BUILD, CLOSED_START, ADD_APPLICATION, FIRST_START, BACKUP, RESTORE, RECOVER, AWAIT,
    LOST_VOLUME, RESCUE, UPGRADE, RECREATE, GROW, SHRINK, ROTATE_OWN_TOKENS, ROTATE_TOKEN, RENEW,
    ADD_CA, SWITCH_CA,
) = PROCEDURES  # fmt: skip
CLOSED_APPLICATION, PROJECT = blocks(page(COMPOSE), "yaml")
CLOSED_PROJECT = page("deploy/compose/compose.yaml")
(APPLICATION,) = blocks(page(COMPOSE), "python")
(APPLICATION_IMAGE,) = blocks(page(COMPOSE), "dockerfile")

INSTALL = "docs/install.md"
QUICK_START = only(blocks(page(INSTALL), "sh"), "docker compose")
ON_A_MACHINE = only(blocks(page(INSTALL), "sh"), "docker run")
TRIAL = inline(INSTALL)
WITH_PROXIES = inline("docs/chaos.md")
CHAOS_RUN = only(blocks(page("docs/chaos.md"), "console"), "docker").removeprefix("$ ")

ARCHIVING = blocks(page("docs/reference/archive.md"), "sh")
ARCHIVE_START, ARCHIVE_RESTORE = only(ARCHIVING, "compose up"), only(ARCHIVING, "archive-tool")
