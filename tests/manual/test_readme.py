"""The examples of released READMEs, and the commands and names of the operators' pages."""

import json
import re
import shlex

import pytest

from kvraft.config import parser
from tests.harness.paths import ROOT
from tests.harness.releases import LAST_RELEASE, RELEASES, text_of
from tests.harness.tiers import sampled
from tests.support.manual.doc_examples import blocks, commands, run_python, run_shell
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

README = (ROOT / "README.md").read_text()
MONITORING = (ROOT / "docs/monitoring.md").read_text()
DIAGNOSTICS = (ROOT / "docs/reference/diagnostics.md").read_text()
PERFORMANCE = (ROOT / "docs/performance.md").read_text()
MANUAL = (
    "operations", "upgrading", "sizing", "nodes", "members", "tls", "recovery", "monitoring",
    "troubleshooting", "install", "backup", "reference/diagnostics",
    "reference/node-behavior", "reference/recovery-details",
)  # fmt: skip
COMMANDS = (
    "locks", "contention", "bench", "snapshot save", "bootstrap", "resume", "cluster start",
    "member remove", "token create", "status", "upgrade", "import", "list", "chaos run", "undo",
)  # fmt: skip
"""That the manual shows with options."""


@pytest.mark.parametrize("release", sampled(RELEASES, LAST_RELEASE))
def test_the_examples_of_released_versions_still_run(release, dev_cluster, tmp_path):
    """Programs written by them keep working."""
    port = dev_cluster.nodes[0].endpoint.rpartition(":")[2]
    run_shell(["kvraft", "cluster", "start", "--base-port", port], dev_cluster, tmp_path)
    readme = text_of(release, "README.md")
    pages = [readme, text_of(release, "docs/conditions.md")]
    for code in (each for page in pages for each in blocks(page, "python")):
        if "find_races(" in code:  # it needs no cluster, and must find its race
            with pytest.raises(AssertionError, match="replay"):
                exec(f"{code}\nfind_races(last_seat)", {})
        else:
            assert run_python(code, dev_cluster) or "print(" not in code
    # These commands name the default ports, and one must fail. test_partition_guide.py runs them.
    # The undo names a revision of a new cluster, and the archiver never ends.
    omitted = r"## (Partition the cluster|Undo a mistake)\n.*?\n(?=## )"
    readme = re.sub(omitted, "", readme, flags=re.DOTALL)
    for each in commands(readme, "kvraft"):
        if each[1] != "watch":
            upgraded = [word for word in each if word != "--set"]  # as the changelog says
            run_shell(upgraded, dev_cluster, tmp_path)


def test_the_make_targets_exist():
    targets = set(re.findall(r"^([a-z]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    shown = {words[1] for words in commands(README, "make")}
    shown |= set(re.findall(r"`make ([a-z]+)`", README))

    assert shown >= {"up", "down", "partition", "test", "docs"}
    assert shown <= targets


def help_of(*words):
    """Return what a `kvraft` command says with --help."""
    done = kvraft(*words, "--help", COLUMNS="200")
    assert done.exit_code == 0, done.output
    return done.stdout


def test_the_manual_names_only_options_that_exist():
    text = "".join((ROOT / f"docs/{name}.md").read_text() for name in MANUAL)
    text = re.sub(r"^ *```.*?^ *```", "", text, flags=re.MULTILINE | re.DOTALL)
    shown = set(re.findall(r"--[a-z][a-z-]+", text))  # `test_operations_manual.py` runs the blocks
    text = parser().format_help()
    text += "".join(help_of(*each.split()) for each in COMMANDS)
    text += "--json"  # taken wherever -o json is, which the help shows
    text += " --now --server-side --reuse-values --checksum"  # of systemctl, kubectl, helm, rsync
    text += " --detach --install-dir"  # of docker compose and uv

    assert shown
    assert {option for option in shown if option not in text} == set()


def test_lock_examples_of_the_manual_run(module_cluster, tmp_path):
    section = MONITORING.split("## Locks and contention")[1]
    (block,) = blocks(section, "sh")
    for line in block.splitlines():
        words = shlex.split(line, comments=True)
        run_shell(words, module_cluster, tmp_path)  # no terminal: `contention` ends by itself


def test_the_measurements_of_your_own_cluster_run(module_cluster, tmp_path):
    (block,) = blocks(PERFORMANCE, "sh")
    for line in block.splitlines():
        words = shlex.split(line, comments=True)
        run_shell([*words, "--callers", "2"], module_cluster, tmp_path)

    assert (tmp_path / "figures.json").exists()


def test_the_counters_that_the_manual_names_exist(module_cluster, tmp_path):
    words = ["kvraft", "status", "-o", "json", "--timeout", "60"]
    told = json.loads(run_shell(words, module_cluster, tmp_path))
    counters = set(told["nodes"][0]["counters"])
    table = re.findall(r"^\| (`[a-z_`, ]+`) \|", DIAGNOSTICS.split("| Counter |")[1], re.MULTILINE)
    shown = {name for row in table for name in re.findall(r"`([a-z_]+)`", row)}

    assert shown >= {"lock_grants", "lock_waits", "fsyncs"}
    assert shown - counters == set()
