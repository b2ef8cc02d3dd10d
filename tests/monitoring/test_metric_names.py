"""Alerts, dashboard and manual name the metrics and alerts that exist, and all of them."""

import importlib.util
import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from kvraft.config import load
from kvraft.frontends.http.metrics import METRICS, PREFIX, Kind
from tests.harness.paths import ROOT

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

MANUAL = "".join(
    (ROOT / f"docs/{name}.md").read_text() for name in ("monitoring", "reference/diagnostics")
)
NODES = (ROOT / "docs/nodes.md").read_text()
OPERATIONS = (ROOT / "docs/operations.md").read_text()
RULES = [
    rule
    for group in yaml.safe_load((ROOT / "monitoring/alerts.yml").read_text())["groups"]
    for rule in group["rules"]
]
DASHBOARD = json.loads((ROOT / "monitoring/dashboard.json").read_text())
ALL = {f"{PREFIX}{metric.name}" for metric in METRICS}
HISTOGRAMS = {f"{PREFIX}{each.name}_bucket" for each in METRICS if each.kind is Kind.HISTOGRAM}


def named(text: str) -> set[str]:
    """Return the metrics that an expression names."""
    found = re.findall(rf"\b{PREFIX}[a-z_]+", text)
    return {name.removesuffix("_bucket") if name in HISTOGRAMS else name for name in found}


def queries() -> list[str]:
    return [target["expr"] for panel in DASHBOARD["panels"] for target in panel.get("targets", ())]


def test_the_dashboard_matches_the_table_of_metrics() -> None:
    path = ROOT / "scripts/generate_dashboard.py"
    spec = importlib.util.spec_from_file_location("generate_dashboard", path)
    generator = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(generator)

    assert generator.dashboard() == generator.DASHBOARD.read_text(), f"run {path.name}"


def test_the_dashboard_shows_every_metric() -> None:
    assert set().union(*map(named, queries())) == ALL


def test_its_panels_do_not_overlap() -> None:
    taken = [
        (x, y)
        for panel in DASHBOARD["panels"]
        for place in [panel["gridPos"]]
        for x in range(place["x"], place["x"] + place["w"])
        for y in range(place["y"], place["y"] + place["h"])
    ]

    assert len(taken) == len(set(taken))
    assert max(x for x, _ in taken) < 24


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is missing")
def test_prometheus_understands_its_queries(tmp_path: Path) -> None:
    rules = [
        {"record": f"r{number}", "expr": query.replace("$__rate_interval", "5m")}
        for number, query in enumerate(queries())
    ]
    file = tmp_path / "queries.yml"
    file.write_text(yaml.safe_dump({"groups": [{"name": "dashboard", "rules": rules}]}))
    run = subprocess.run(["promtool", "check", "rules", file], check=False, capture_output=True)

    assert run.returncode == 0, run.stdout + run.stderr


def test_alerts_use_the_metrics_that_name_them() -> None:
    relevant = {f"{PREFIX}{metric.name}" for metric in METRICS if metric.alerts}

    assert set().union(*(named(rule["expr"]) for rule in RULES)) == relevant


def test_every_alert_says_what_to_do_and_names_a_section_of_the_manual() -> None:
    for rule in (each for each in RULES if "alert" in each):
        told = rule["annotations"]
        assert told.keys() == {"summary", "description", "manual"}, rule["alert"]
        page, section = re.fullmatch(r'(\S+), section "(.+)"', told["manual"]).groups()
        assert section in re.findall(r"^#+ (.+)$", (ROOT / page).read_text(), re.MULTILINE)


def test_the_port_is_opened_as_the_manual_says(tmp_path: Path) -> None:
    (settings,) = re.findall(r"^```toml\n(http_listen.*?)^```", NODES, re.MULTILINE | re.DOTALL)
    (whole,) = re.findall(r'^```toml\n(name = "n1".*?)^```', OPERATIONS, re.MULTILINE | re.DOTALL)
    file = tmp_path / "kvraft.toml"
    file.write_text(settings + whole)

    assert str(load(["--config", str(file)], {}).http_listen) == "10.0.0.1:4381"


def test_the_manual_names_metrics_that_exist() -> None:
    assert set() < named(MANUAL) <= ALL
