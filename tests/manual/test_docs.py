"""Facts in the docs match the code: limits, reasons, files, tests."""

import re
from bisect import bisect_left
from functools import cache
from pathlib import Path
from types import SimpleNamespace

import pytest

from benchmarks import summary
from kvraft.core.format.limits import Amounts, ApplyLimits, RequestLimits
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.core.format.versions import RELEASES as FIRST_RELEASES
from kvraft.problems import Code
from kvraft.replica.cluster.defaults import HISTORY_LEAST_BYTES
from kvraft.replica.limits import ReplicaLimits, limits_within
from kvraft.replica.writes.space import MemoryMonitor
from kvraft_client._async.modifying import ATTEMPTS_MAX
from kvraft_client._async.transactions import RUNS_MAX
from kvraft_client._config.connection import DEFAULT_TIMEOUT_S
from kvraft_client._policy.retry import BURST, PER_SECOND, RetrySettings
from kvraft_client._policy.watches import WATCH_RETRY
from kvraft_client._results.cluster import ClientWarningCode
from kvraft_sim.schedules.guards import GUARDS
from scripts.generate_state_diagram import diagram
from scripts.reference.remedies import REMEDIES
from scripts.stage_site import site_paths
from tests.harness.paths import ROOT
from tests.harness.releases import RELEASES
from tests.support.manual.figures import missing_figures
from tests.support.manual.guide import FENCED
from tests.support.net import proxy_settings

PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), ROOT / "benchmarks/README.md"])
SIZING = (ROOT / "docs/sizing.md").read_text()
MIB = 1 << 20


def text_of(*names: str) -> str:
    return "\n".join((ROOT / f"docs/{name}.md").read_text() for name in names)


def test_the_documented_retention_is_that_of_the_code() -> None:
    applies, replicas = ApplyLimits(), ReplicaLimits()

    assert not missing_figures(
        text_of("guarantees", "leases", "watches", "reference/semantics"),
        ("lease", f"{applies.keys_per_lease:,} keys"),
        ("ttl", f"at least {applies.ttl_min_ms // 1_000} s"),
        ("history", f"{applies.history_revisions:,}"),
        ("revision", f"{replicas.watch_message_bytes >> 10} KiB"),
        ("watch", "leader", f"{replicas.watch_leaderless_ms // 1_000} s"),
        ("response", f"{applies.outcome_reply_bytes >> 10} KiB"),
        ("confirm", f"{applies.attach_ms // 1_000} s"),
    )
    sizes = (f"{each >> 20} MiB" for each in (applies.history_bytes, HISTORY_LEAST_BYTES))
    assert not missing_figures(SIZING, ("default", *sizes))


def test_the_documented_retries_are_those_of_the_client() -> None:
    settings = RetrySettings()

    assert not missing_figures(
        text_of("reference/client-runtime"),
        ("backoff", f"{settings.first_s * 1_000:.0f} ms", f"{settings.max_s * 1_000:.0f} ms"),
        ("burst", f"{PER_SECOND:.0f} times", f"{BURST}"),
        ("timeout", f"{DEFAULT_TIMEOUT_S:.0f} s"),
        ("watch", "backoff", f"{WATCH_RETRY.max_s:.0f} s"),
        ("conflict", f"{ATTEMPTS_MAX} attempts", f"{RUNS_MAX} runs"),
    )


def most_that_fits(allowed: int, value_bytes: int) -> int:
    """Return how many bytes of keys and values a node holds that may use `allowed` bytes."""

    def fits(keys: int) -> bool:
        amounts = Amounts(keys, keys * value_bytes, 0, 0, 0, 0, 0, 0)
        limits = ApplyLimits().with_defaults(HISTORY_LEAST_BYTES)  # as in a nearly full store
        state = SimpleNamespace(amounts=lambda: amounts, limits=limits, version=NEWEST_VERSION)
        return MemoryMonitor(limits_within(allowed)).needed_bytes(state, allowed) <= allowed

    most = bisect_left(range(allowed), True, key=lambda keys: not fits(keys)) - 1
    return min(most * value_bytes, RequestLimits().state_bytes)


def test_the_documented_memory_table_is_that_of_the_store() -> None:
    row = r"^\| ([\d,]+) MiB \| (\d+) MiB \| (\d+) MiB \|$"
    rows = re.findall(row, SIZING, re.MULTILINE)

    assert rows
    for allowed, *told in rows:
        memory = int(allowed.replace(",", "")) * MIB
        assert [int(each) for each in told] == [
            round(most_that_fits(memory, size) / MIB) for size in (250, 4_000)
        ]


def test_every_warning_has_advice_or_a_remedy() -> None:
    without_advice = {*ClientWarningCode, *(each for each in Code if not each.advice)}

    assert without_advice - REMEDIES.keys() == set()


def test_the_modules_that_the_architecture_names_exist() -> None:
    named = set(re.findall(r"`([\w/]+\.(?:py|js))\b", (ROOT / "ARCHITECTURE.md").read_text()))
    tops = ("kvraft", "client", "chaos", "console", "tests")
    files = [path.as_posix() for top in tops for path in (ROOT / top).rglob("*.[pj][ys]")]

    assert named
    assert {name for name in named if not any(file.endswith(f"/{name}") for file in files)} == set()


@pytest.mark.parametrize(("release", "commit"), RELEASES.items())
def test_the_changelog_names_the_commit_of_each_release(release: str, commit: str) -> None:
    text = (ROOT / "CHANGELOG.md").read_text() + text_of("reference/earlier-releases")
    section = text.split(f"\n## {release}.0")[1].split("\n## ")[0]
    version = max(number for number, first in FIRST_RELEASES.items() if first <= release)

    assert f"commit `{commit}`, and has cluster version {version}." in section


def test_the_membership_diagram_is_current() -> None:
    page = (ROOT / "ARCHITECTURE.md").read_text()

    assert f"```mermaid\n{diagram()}```" in page, "run: python -m scripts.generate_state_diagram"


def test_every_page_is_found_from_the_readme() -> None:
    found, left = set(), [ROOT / "README.md"]
    while left:
        page = left.pop()
        if page not in found and page in PAGES:
            found.add(page)
            links = re.findall(r"\]\(([^)#:]+\.md)[)#]", page.read_text())
            left += [(page.parent / link).resolve() for link in links]

    assert [page.name for page in PAGES if page not in found] == []


FOR_CONTRIBUTORS = {"extending", "membership-protocol", "pysyncobj", "releasing", "reliability"}


def test_the_readme_and_the_guides_stay_short() -> None:
    guides = {*ROOT.glob("docs/*.md"), *ROOT.glob("docs/recipes/*.md")}
    guides.remove(ROOT / "docs/membership-protocol.md")  # describes internals, and is no guide
    limits = dict.fromkeys(guides, 1_800) | {ROOT / "README.md": 900}
    words = {page: len(page.read_text().split()) for page in limits}

    assert {page.name: count for page, count in words.items() if count > limits[page]} == {}
    for_users = [page for page in ROOT.glob("docs/*.md") if page.stem not in FOR_CONTRIBUTORS]
    assert sum(words[page] for page in for_users) <= 38_500


def test_the_tests_of_proxies_read_every_configuration_of_the_manual() -> None:
    blocks = [block for page in PAGES for block in FENCED.findall(page.read_text())]
    shown = [code for language, code in blocks if language in proxy_settings.LANGUAGES]

    assert sorted(shown) == sorted(proxy_settings.BLOCKS)


def test_every_page_is_in_the_navigation_of_the_site() -> None:
    navigation = (ROOT / "mkdocs.yml").read_text().partition("\nnav:\n")[2]
    pages = [str(path) for path in site_paths().values() if path.suffix == ".md"]

    assert sorted(re.findall(r"[\w/-]+\.md", navigation)) == sorted(pages)


def test_the_site_serves_the_deployment_files_that_pages_link_to() -> None:
    linked = {
        (page.parent / link).resolve()
        for page in PAGES
        for link in re.findall(r"\]\(([./]*(?:deploy|monitoring)/[^)#]+)", page.read_text())
    }

    assert set() < {path for path in linked if path.is_file()} <= site_paths().keys()


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_the_names_that_a_page_cites_in_a_file_exist(page: Path) -> None:
    tops = ROOT, ROOT / "kvraft", ROOT / "chaos/kvraft_chaos"
    for name, file in re.findall(r"`(\w+)` in\s+`([\w/]+\.py)`", page.read_text()):
        found = next(top / file for top in tops if (top / file).exists())
        assert re.search(rf"\b{name}\b", found.read_text()), (name, file)


def test_the_page_on_safety_checks_names_all_checks_and_tests_that_exist() -> None:
    page = (ROOT / "docs/pysyncobj.md").read_text()
    checks = set(GUARDS)
    sources = [*ROOT.glob("tests/consensus/**/*.py"), *ROOT.glob("chaos/**/schedules/*.py")]
    tests = set(
        re.findall(r"^def (?:test_)?(\w+)", "".join(map(Path.read_text, sources)), re.MULTILINE)
    )
    shown = set(re.findall(r"\b[a-z]+(?:_[a-z]+){3,}\b", page))

    assert {name for name in checks if f"`{name}`" not in page} == set()
    assert shown
    assert shown - checks - tests == set()


@cache
def anchors_of(page: Path) -> set[str]:
    text = page.read_text()
    headings = re.findall(r"^#+ (.+)$", text, flags=re.MULTILINE)
    slugs = {re.sub(r"[^\w -]", "", each).lower().replace(" ", "-") for each in headings}
    return slugs | set(re.findall(r'<a id="([^"]+)">', text))


RELEASED_LINKS = {
    "idempotency.md": {"idempotent-functions"},
    "kubernetes.md": {"backups"},
    "monitoring.md": {
        "access-control", "backups", "learners-and-voters", "locks-and-contention", "metrics",
        "resource-limits", "slow-requests",
    },
    "nodes.md": {"limits", "memory-and-disk"},
    "operations.md": {"alerts", "back-up", "something-is-wrong", "upgrade"},
    "recipes/retry_queue.md": {"queue-with-retries-and-dead-letters"},
    "recovery.md": {
        "a-node-that-takes-no-part", "damaged-files", "hung-disks", "loss-of-a-majority",
        "overload", "running-out-of-space", "space",
    },
    "sizing.md": {"sizing"},
    "tls.md": {"access-and-tls", "renewing", "renewing-certificates"},
    "troubleshooting.md": {
        "overload", "running-out-of-space", "symptoms", "troubleshooting", "warning-codes",
    },
    "upgrading.md": {"rolling-upgrade"},
}  # fmt: skip
"""The anchors that the alerts and messages of released versions link to."""


@pytest.mark.parametrize("name", RELEASED_LINKS)
def test_links_in_released_versions_still_resolve(name: str) -> None:
    assert RELEASED_LINKS[name] - anchors_of(ROOT / "docs" / name) == set()


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_every_link_to_a_section_has_its_heading(page: Path) -> None:
    links = re.findall(r"\]\(([^)#:]*)#([^)]+)\)", page.read_text())
    anchors = {name: anchors_of(page.parent / name if name else page) for name, _ in links}

    assert [(name, anchor) for name, anchor in links if anchor not in anchors[name]] == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_every_linked_file_exists(page: Path) -> None:
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)
    links = re.findall(r"\]\(([^)#:]+)(?:#[^)]*)?\)", text)
    files = re.findall(
        r"`((?:tests|kvraft|chaos|client|console|docs|scripts|benchmarks)/[\w./-]+\.\w+)", text
    )

    assert [link for link in links if not (page.parent / link).exists()] == []
    assert [file for file in files if not (ROOT / file).exists()] == []


@pytest.mark.parametrize("page", summary.PAGES, ids=lambda page: page.name)
def test_the_figures_on_a_users_page_are_the_measured_ones(page: Path) -> None:
    text = page.read_text("utf-8")

    assert summary.ROW.search(text)
    assert text == summary.updated(text), "run `python -m benchmarks.summary`"
