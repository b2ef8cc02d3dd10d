"""Write monitoring/dashboard.json, a Grafana dashboard, from the table of metrics.

Usage: scripts/generate_dashboard.py
"""

import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from kvraft.frontends.http.metrics import PREFIX, TABLE, Kind, Metric

DASHBOARD = Path(__file__).parent.parent / "monitoring/dashboard.json"
COLUMNS, WIDTH, HEIGHT = 3, 8, 7
"""Panels per row, and the size of a panel on Grafana's 24-column grid."""
SOURCE = {"type": "prometheus", "uid": "${source}"}
RATE = "[$__rate_interval]"


def targets(metric: Metric) -> Iterator[tuple[str, str]]:
    """Yield each PromQL query for a metric, with its legend format."""
    name, chosen = f"{PREFIX}{metric.name}", '{job=~"$job"}'
    by = ", ".join(metric.labels or ("instance",))
    legend = " ".join(f"{{{{{label}}}}}" for label in metric.labels or ("instance",))
    match metric.kind:
        case Kind.HISTOGRAM:
            rate = f"sum by (le, {by}) (rate({name}_bucket{chosen}{RATE}))"
            for share, title in ((0.5, "median"), (0.99, "p99")):
                yield f"histogram_quantile({share}, {rate})", f"{legend} {title}"
        case Kind.COUNTER if metric.labels:  # hide the many label combinations whose rate is zero
            yield f"sum by ({by}) (rate({name}{chosen}{RATE})) > 0", legend
        case Kind.COUNTER:
            yield f"rate({name}{chosen}{RATE})", legend
        case Kind.INFO:
            yield f"{name}{chosen}", legend
        case _ if name.endswith("_timestamp_seconds"):  # Grafana expects timestamps in milliseconds
            yield f"{name}{chosen} * 1000 > 0", f"{{{{instance}}}} {legend}".strip()
        case _:
            yield f"{name}{chosen}", f"{{{{instance}}}} {legend}" if metric.labels else legend


def unit(metric: Metric) -> str:
    """Return the Grafana unit for a metric."""
    name = metric.name.removesuffix("_total")
    is_rate = metric.kind is Kind.COUNTER
    for ending, of_value, of_rate in (
        ("_timestamp_seconds", "dateTimeFromNow", ""),
        ("_seconds", "s", "percentunit"),
        ("_bytes", "bytes", "Bps"),
        ("_ratio", "percentunit", ""),
    ):
        if name.endswith(ending):
            return of_rate if is_rate else of_value
    return "cps" if is_rate else "short"


def titled(metric: Metric) -> str:
    """Return a panel title: the metric's name without its `_total` or timestamp suffix."""
    name = metric.name.removesuffix("_total").removesuffix("_timestamp_seconds")
    return name.replace("_", " ").capitalize()


def panel(metric: Metric, place: int, top: int) -> dict[str, Any]:
    """Return the panel of one metric. `place` is the panel's position within its dashboard row."""
    down, across = divmod(place, COLUMNS)
    is_time, is_info = metric.name.endswith("_timestamp_seconds"), metric.kind is Kind.INFO
    return {
        "type": "stat" if is_time or is_info else "timeseries",
        "title": titled(metric),
        "description": metric.help,
        "datasource": SOURCE,
        "gridPos": {"x": across * WIDTH, "y": top + down * HEIGHT, "w": WIDTH, "h": HEIGHT},
        "fieldConfig": {"defaults": {"unit": unit(metric), "min": 0}, "overrides": []},
        "options": {"textMode": "name"} if is_info else {},
        "targets": [
            {"refId": chr(ord("A") + number), "expr": query, "legendFormat": legend}
            for number, (query, legend) in enumerate(targets(metric))
        ],
    }


def panels() -> Iterator[dict[str, Any]]:
    """Yield each dashboard row, followed by its panels."""
    top = 0
    for title, metrics in TABLE.items():
        yield {
            "type": "row",
            "title": title,
            "collapsed": False,
            "gridPos": {"x": 0, "y": top, "w": COLUMNS * WIDTH, "h": 1},
            "panels": [],
        }
        top += 1
        for place, metric in enumerate(metrics):
            yield panel(metric, place, top)
        top += -(-len(metrics) // COLUMNS) * HEIGHT


def variables() -> Sequence[dict[str, Any]]:
    """Return the dashboard's variables: the data source and the cluster."""
    query = f"label_values({PREFIX}node_info, job)"
    return [
        {"name": "source", "label": "Prometheus", "type": "datasource", "query": "prometheus"},
        {
            "name": "job",
            "label": "Cluster",
            "type": "query",
            "datasource": SOURCE,
            "definition": query,
            "query": {"query": query, "refId": "job"},
            "refresh": 2,
            "includeAll": True,
            "multi": True,
            "current": {"text": "All", "value": "$__all"},
        },
    ]


def dashboard() -> str:
    """Return the dashboard as JSON."""
    content = {
        "title": "kvraft",
        "uid": "kvraft-cluster",  # Grafana accepts 8 to 40 characters
        "schemaVersion": 39,
        "refresh": "30s",
        "time": {"from": "now-1h", "to": "now"},
        "templating": {"list": variables()},
        "panels": [{"id": number, **each} for number, each in enumerate(panels(), 1)],
    }
    return json.dumps(content, indent=1) + "\n"


if __name__ == "__main__":
    DASHBOARD.write_text(dashboard())
