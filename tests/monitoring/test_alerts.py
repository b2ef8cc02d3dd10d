"""Each alert fires when it should, not before, and no other one does: played by promtool."""

import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.harness.commands import captured
from tests.harness.paths import ROOT

RULES = ROOT / "monitoring/alerts.yml"
FIRING = 'count by (alertname) (ALERTS{alertstate="firing"})'
DAY = 86_400
QUICK, SLOW = "0+100x120", "0+0x120"  # of a histogram: all are in the bucket, or none

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.skipif(
        shutil.which("promtool") is None,
        reason="promtool is missing (Debian: apt install prometheus)",
    ),
    pytest.mark.usefixtures("forked_nodes"),
]


def slow(histogram: str, bound: str, labels: str = "") -> dict[str, str]:
    """Return a histogram of which everything is in the bucket above `bound`."""
    return {
        f'kvraft_{histogram}_bucket{{job="kv",instance="a",le="{bound}"{labels}}}': SLOW,
        f'kvraft_{histogram}_bucket{{job="kv",instance="a",le="2.5"{labels}}}': QUICK,
        f'kvraft_{histogram}_bucket{{job="kv",instance="a",le="+Inf"{labels}}}': QUICK,
    }


def gauge(name: str, value: float, labels: str = "") -> dict[str, str]:
    return {f'kvraft_{name}{{job="kv",instance="a"{labels}}}': f"{value}x120"}


def full(name: str, limit: str) -> dict[str, str]:
    return gauge(name, 91) | gauge(limit, 100)


def used(scope: str, resource: str) -> dict[str, str]:
    labels = f',scope="{scope}",resource="{resource}"'
    return gauge("resource_used", 91, labels) | gauge("resource_limit", 100, labels)


def told(name: str, values: dict[str, float], labels: str = "") -> dict[str, str]:
    """Return a gauge as several nodes tell it."""
    return {
        f'kvraft_{name}{{job="kv",instance="{instance}"{labels}}}': f"{value}x120"
        for instance, value in values.items()
    }


PEER = ',peer="n2"'
QUORUM = gauge("quorum_reachable", 1)
LEARNER = gauge("peer_is_learner", 1, PEER)
PUT = ',method="KVService/Put"'
CASES: dict[str, tuple[dict[str, str], str, str]] = {
    # alert, cause: the series, a value a minute (or `STEP`); when it is quiet still; when it fires
    "KvraftNoLeader": (
        gauge("has_leader", 0) | {'up{job="kv",instance="a"}': "1x120"},
        "0m",
        "2m",
    ),
    "KvraftDown": (
        {
            'up{job="kv",instance="a"}': "1x9 0x120",
            'kvraft_has_leader{job="kv",instance="a"}': "1x9",
        },
        "10m",
        "12m",
    ),
    "KvraftDown, and discovery forgot all": (
        {
            'up{job="kv",instance="a"}': "1x9 stale",
            'kvraft_has_leader{job="kv",instance="a"}': "1x9 stale",
        },
        "10m",
        "12m",
    ),
    "KvraftQuorumLost": (gauge("quorum_reachable", 0), "0m", "2m"),
    "KvraftDivergence": (
        {'kvraft_state_hash_mismatch{job="kv",instance="a"}': "0x4 1x9"},
        "4m",
        "5m",
    ),
    "KvraftPeerDown": (gauge("peer_connected", 0, PEER) | QUORUM, "4m", "6m"),
    "KvraftPeerDown, a voter beside a learner": (
        gauge("peer_connected", 0, ',peer="n3"')
        | gauge("peer_is_learner", 0, ',peer="n3"')
        | gauge("is_learner", 0)
        | LEARNER
        | QUORUM,
        "4m",
        "6m",
    ),
    "KvraftPeerDown, it hangs": (
        gauge("peer_connected", 1, PEER) | gauge("peer_contact_age_seconds", 60, PEER) | QUORUM,
        "4m",
        "6m",
    ),
    "KvraftUnseen": (
        gauge("peer_connected", 1, PEER)
        | gauge("peer_connected", 1, ',peer="n3"')
        | {f'kvraft_node_info{{job="kv",name="{each}"}}': "1x120" for each in ("n1", "n3")},
        "9m",
        "11m",
    ),
    "KvraftWarning": (gauge("warnings", 1), "14m", "16m"),
    "KvraftAccessSwitchedOff": (
        QUORUM | {'kvraft_access_mode{job="kv",instance="a",mode="on"}': "1x9 0x110"},
        "10m",
        "12m",
    ),
    "KvraftAccessSwitchedOff, by a restore on new machines": (
        QUORUM
        | {
            'kvraft_access_mode{job="kv",instance="old",mode="on"}': "1x9 stale",
            'kvraft_access_mode{job="kv",instance="a",mode="on"}': "_x30 0x90",
        },
        "29m",
        "33m",
    ),
    "KvraftManyRefusals": (
        {'kvraft_access_refusals_total{job="kv",instance="a",mode="on"}': "0+120x120"},
        "5m",
        "10m",
    ),
    "KvraftTokenExpires": (
        {'kvraft_warnings_by_code{job="kv",instance="a",code="TOKENS_EXPIRING"}': "_x5 1x9"},
        "3m",
        "6m",
    ),
    "KvraftAdminCredentialExpires": (
        {'kvraft_warnings_by_code{job="kv",instance="a",code="ADMIN_EXPIRING"}': "_x5 1x9"},
        "3m",
        "6m",
    ),
    "KvraftPeerSlow": (
        gauge("peer_connected", 1, PEER) | gauge("peer_contact_age_seconds", 0.3, PEER),
        "4m",
        "6m",
    ),
    "KvraftLeaderChanges": (
        {'kvraft_leader_changes_total{job="kv",instance="a"}': "1x20 2 3 4 5x20"},
        "22m",
        "25m",
    ),
    "KvraftLosesLeader": (
        {
            'kvraft_leader_changes_total{job="kv",instance="a"}': "1x20 2 3 4 5x20",
            'kvraft_leader_changes_total{job="kv",instance="b"}': "1x50",
            'kvraft_leader_changes_total{job="kv",instance="c"}': "1x50",
        },
        "22m",
        "25m",
    ),
    "KvraftRejoining": (gauge("rejoining", 1) | gauge("quorum_reachable", 0), "14m", "16m"),
    "KvraftLearnerStays": (gauge("learners", 1) | QUORUM, "14m", "16m"),
    "KvraftLearnerStays, it never came": (
        gauge("learners", 1) | gauge("peer_connected", 0, PEER) | LEARNER | QUORUM,
        "14m",
        "16m",
    ),
    "KvraftLearnerStays, it hangs": (
        gauge("learners", 1)
        | gauge("peer_connected", 1, PEER)
        | gauge("peer_contact_age_seconds", 60, PEER)
        | LEARNER
        | QUORUM,
        "14m",
        "16m",
    ),
    "KvraftEvenVoters": (gauge("voters", 4) | QUORUM, "29m", "31m"),
    "KvraftEvenVoters, two": (gauge("voters", 2) | QUORUM, "29m", "31m"),
    "KvraftVersionsDiffer": (
        {f'kvraft_node_info{{job="kv",version="{each}"}}': "1x100" for each in ("1", "2")},
        "59m",
        "61m",
    ),
    "KvraftRefusals": (
        {
            'kvraft_requests_total{job="kv",reason="OK"}': "0+98x120",
            'kvraft_requests_total{job="kv",reason="OVERLOAD"}': "0+2x120",
            'kvraft_requests_total{job="kv",reason="INVALID"}': "0+0x120",
        },
        "10m",
        "12m",
    ),
    "KvraftRequestsSlow": (slow("request_seconds", "0.5", PUT), "10m", "12m"),
    "KvraftCommitSlow": (slow("commit_seconds", "0.25"), "10m", "12m"),
    "KvraftApplyBehind": (
        gauge("commit_index", 30_001) | gauge("applied_index", 20_000),
        "4m",
        "6m",
    ),
    "KvraftFsyncSlow": (
        slow("fsync_seconds", "0.1")
        | {'kvraft_fsync_seconds_bucket{job="kv",instance="a",le="0.25"}': QUICK},
        "10m",
        "12m",
    ),
    "KvraftFsyncVerySlow": (slow("fsync_seconds", "0.5"), "10m", "12m"),
    "KvraftLoopSaturated": (gauge("loop_busy_ratio", 0.9), "9m", "11m"),
    "KvraftSpaceLow": (full("state_bytes", "state_limit_bytes"), "4m", "6m"),
    "KvraftSpaceRunsOut": (
        gauge("state_limit_bytes", 1000) | {'kvraft_state_bytes{job="kv",instance="a"}': "0+5x120"},
        "30m",
        "40m",
    ),
    "KvraftMemoryLow": (full("memory_needed_bytes", "memory_limit_bytes"), "4m", "6m"),
    "KvraftDiskDamaged": (
        {'kvraft_damaged_files_total{job="kv",instance="a"}': "0x20 1x20"},
        "20m",
        "22m",
    ),
    "KvraftDiskHung": ({'kvraft_disk_hung_seconds{job="kv",instance="a"}': "0 3 63"}, "1m", "2m"),
    "KvraftDiskLow": (
        gauge("disk_free_bytes", 3 << 30) | gauge("disk_recommended_bytes", 4 << 30),
        "4m",
        "6m",
    ),
    "KvraftNearLimit": (used("node", "streams"), "4m", "6m"),
    "KvraftLeasesNearLimit": (full("leases", "leases_limit"), "4m", "6m"),
    "KvraftSessionsNearLimit": (full("sessions", "sessions_limit"), "4m", "6m"),
    "KvraftStoredOutcomesNearLimit": (
        full("stored_outcomes_bytes", "stored_outcomes_limit_bytes"),
        "4m",
        "6m",
    ),
    "KvraftLockStuck": (gauge("locks_too_long", 1), "9m", "11m"),
    "KvraftUnfinishedRuns": (
        gauge("unfinished_runs", 0, ',state="failed"')
        | gauge("unfinished_runs", 1, ',state="crashed"'),
        "4m",
        "6m",
    ),
    "KvraftDeadLetters": (gauge("dead_letters", 1), "4m", "6m"),
    "KvraftStranger": (
        {'kvraft_malformed_frames_total{job="kv",instance="a"}': "0x4 1x9"},
        "4m",
        "5m",
    ),
    "KvraftAuditLinesDropped": (
        {'kvraft_audit_lines_dropped_total{job="kv",instance="a"}': "0x4 1x9"},
        "4m",
        "5m",
    ),
    "KvraftCertificateEnds": (
        gauge("certificate_expires_timestamp_seconds", 14 * DAY + 300, ',use="peer"'),
        "4m",
        "6m",
    ),
    "KvraftCertificateEndsSoon": (
        gauge("certificate_expires_timestamp_seconds", 3 * DAY + 300, ',use="peer"'),
        "4m",
        "6m",
    ),
    "KvraftNoBackup": (  # made after an hour; then the node starts again, and forgets it
        {'kvraft_last_backup_timestamp_seconds{job="kv",instance="a"}': "0x6 3600x6 0x160"},
        "26h",
        "28h",
    ),
    "KvraftArchiveLags": (  # the archiver stops after ten minutes, and then its node restarts
        {'kvraft_last_archive_timestamp_seconds{job="kv",instance="a"}': "0+60x10 0x170"},
        "14m",
        "170m",
    ),
    "KvraftArchiveGap": (
        {'kvraft_last_archive_gap_timestamp_seconds{job="kv",instance="a"}': "0x10 660x100"},
        "10m",
        "12m",
    ),
}
STEP = {"KvraftNoBackup": "10m"}
ALSO = {
    "KvraftPeerDown, it hangs": "KvraftPeerSlow",
    "KvraftFsyncVerySlow": "KvraftFsyncSlow",
    "KvraftCertificateEndsSoon": "KvraftCertificateEnds",
}
"""Alerts for which a milder one fires too."""


QUIET: dict[str, dict[str, str]] = {
    "an import, and then the usual growth": gauge("state_limit_bytes", 536_870_912)
    | {'kvraft_state_bytes{job="kv",instance="a"}': "160000000+0x60 240000000+9000x120"},
    "an archiver moves to another node": {
        'kvraft_last_archive_timestamp_seconds{job="kv",instance="a"}': "0+60x10 600x170",
        'kvraft_last_archive_timestamp_seconds{job="kv",instance="b"}': "0x10 660+60x170",
    },
    "a cluster without an archive": gauge("last_archive_timestamp_seconds", 0)
    | gauge("last_archive_gap_timestamp_seconds", 0),
    "a small store on a small disk": gauge("disk_free_bytes", 1 << 29)
    | gauge("disk_recommended_bytes", 300 << 20),
    "three voters become five": told("quorum_reachable", {"a": 1})
    | {
        'kvraft_voters{job="kv",instance="a"}': "3x20 4x5 5x100",
        'kvraft_learners{job="kv",instance="a"}': "0x15 2x4 1x5 0x100",
    },
    # The voters tell of these learners, by KvraftLearnerStays.
    "a learner that copies the data": gauge("is_learner", 1) | gauge("rejoining", 1),
    "a learner that is cut off, with old news": gauge("is_learner", 1)
    | gauge("quorum_reachable", 0)
    | gauge("voters", 4)
    | gauge("learners", 1),
    "a learner that is too small": gauge("is_learner", 1)
    | full("memory_needed_bytes", "memory_limit_bytes"),
    "a learner that does not reach a voter": gauge("is_learner", 1)
    | gauge("peer_connected", 0, PEER)
    | {'kvraft_node_info{job="kv",name="n2"}': "1x180"}
    | QUORUM,
    "a cluster that was never closed": QUORUM | gauge("access_mode", 0, ',mode="on"'),
    "a closed cluster with a replaced disk": told("quorum_reachable", {"a": 1, "b": 1})
    | told("access_mode", {"a": 1, "b": 0}, ',mode="on"'),
    "strangers fill their allowance, and guess passwords": used("strangers", "calls")
    | {
        'kvraft_requests_total{job="kv",method="AccessService/Login",reason="OVERLOAD"}': "0+99x180"
    },
    "refusals in a dry run": {
        'kvraft_access_refusals_total{job="kv",instance="a",mode="dry_run"}': "0+120x180"
    },
    "a member that is stopped and removed": QUORUM
    | {
        f'kvraft_peer_connected{{job="kv",instance="a"{PEER}}}': "1x9 0x2 stale",
        'kvraft_node_info{job="kv",name="n2"}': "1x9 stale",
        'kvraft_has_leader{job="kv",instance="b"}': "1x9 stale",
        'up{job="kv",instance="a"}': "1x180",
        'up{job="kv",instance="b"}': "1x9 0x170",
    },
}
"""What must raise no alert at any time."""


def rules() -> dict[str, dict]:
    groups = yaml.safe_load(RULES.read_text())["groups"]
    return {rule["alert"]: rule for group in groups for rule in group["rules"] if "alert" in rule}


def expected(names: set[str]) -> list[dict]:
    return [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in sorted(names)]


def alert_of(case: str) -> str:
    return case.partition(",")[0]


def played(case: str) -> dict:
    """Return promtool's test of one alert."""
    series, quiet, fires = CASES[case]
    alert = alert_of(case)
    milder = {ALSO[case]} if case in ALSO else set()
    early = milder if alert == "KvraftCertificateEndsSoon" else set()
    return {
        "name": alert,
        "interval": STEP.get(case, "1m"),
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [
            {"expr": FIRING, "eval_time": quiet, "exp_samples": expected(early)},
            {"expr": FIRING, "eval_time": fires, "exp_samples": expected({alert} | milder)},
        ],
    }


def promtool(*words: str) -> subprocess.CompletedProcess[str]:
    return captured(["promtool", *words])


def test_promtool_finds_no_fault_in_the_rules() -> None:
    run = promtool("check", "rules", str(RULES))

    assert run.returncode == 0, run.stdout + run.stderr


def test_an_expired_certificate_has_a_negative_time_left(tmp_path: Path) -> None:
    labels = {"job": "kv", "instance": "a", "use": "peer", "severity": "critical"}
    annotations = rules()["KvraftCertificateEndsSoon"]["annotations"]
    told = {**annotations, "summary": "a: the peer certificate has expired."}
    series = gauge("certificate_expires_timestamp_seconds", 60, ',use="peer"')
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "alert_rule_test": [
            {
                "eval_time": "5m",
                "alertname": "KvraftCertificateEndsSoon",
                "exp_alerts": [{"exp_labels": labels, "exp_annotations": told}],
            }
        ],
    }
    file = tmp_path / "test.yml"
    file.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [test]}))
    run = promtool("test", "rules", str(file))

    assert run.returncode == 0, run.stdout + run.stderr


def test_a_missing_backup_is_reported_until_the_next_one_or_the_end_of_the_job(tmp_path) -> None:
    """Each node makes a backup on the first day, and forgets it in a restart on the second."""
    days = {"none": "0x40", "next": f"0x37 {40 * DAY}x2", "ended": "stale"}
    metric = 'kvraft_last_backup_timestamp_seconds{{job="{}",instance="a"}}'
    firing = 'count by (job) (last_over_time(ALERTS{alertname="KvraftNoBackup"}[1h]))'
    test = {
        "interval": "1d",
        "input_series": [
            {"series": metric.format(job), "values": f"0 {DAY} {later}"}
            for job, later in days.items()
        ],
        "promql_expr_test": [
            {
                "expr": firing,
                "eval_time": "41d",
                "exp_samples": [{"labels": '{job="none"}', "value": 1}],
            }
        ],
    }
    file = tmp_path / "test.yml"
    content = {"rule_files": [str(RULES)], "evaluation_interval": "1d", "tests": [test]}
    file.write_text(yaml.safe_dump(content))
    run = promtool("test", "rules", str(file))

    assert run.returncode == 0, run.stdout + run.stderr


def names_of(alert: str, series: dict[str, str], label: str, tmp_path: Path) -> str:
    """Return what promtool says of an alert in the 30th minute, of which it expects none."""
    query = f'count by ({label}) (ALERTS{{alertname="{alert}",alertstate="firing"}})'
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [{"expr": query, "eval_time": "30m", "exp_samples": []}],
    }
    file = tmp_path / "names.yml"
    file.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [test]}))
    run = promtool("test", "rules", str(file))
    return run.stdout + run.stderr


def test_only_the_node_that_is_cut_off_is_named(tmp_path: Path) -> None:
    """It sees nobody itself, and reaches no majority: what it says of the others is no news."""
    series = (
        told("quorum_reachable", {"a": 1, "b": 1, "c": 0})
        | told("peer_connected", {"b": 1, "c": 0}, ',peer="a"')
        | told("peer_connected", {"a": 1, "c": 0}, ',peer="b"')
        | told("peer_connected", {"a": 0, "b": 0}, ',peer="c"')
    )
    said = names_of("KvraftPeerDown", series, "peer", tmp_path)

    assert 'peer="c"' in said
    assert 'peer="a"' not in said
    assert 'peer="b"' not in said


def test_every_alert_has_a_test() -> None:
    assert set(map(alert_of, CASES)) == rules().keys()


@pytest.mark.tier("release")
def test_nothing_fires_where_all_is_well(tmp_path: Path) -> None:
    for number, series in enumerate(QUIET.values()):
        looks = [
            {"expr": FIRING, "eval_time": f"{minute}m", "exp_samples": []}
            for minute in range(0, 180, 5)
        ]
        test = {
            "interval": "1m",
            "input_series": [{"series": name, "values": values} for name, values in series.items()],
            "promql_expr_test": looks,
        }
        content = {"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": [test]}
        (tmp_path / f"{number}.yml").write_text(yaml.safe_dump(content))
    run = promtool("test", "rules", *map(str, tmp_path.glob("*.yml")))

    assert run.returncode == 0, run.stdout + run.stderr


def test_each_alert_fires_when_it_should(tmp_path: Path) -> None:
    files = {case: tmp_path / f"{case}.yml" for case in CASES}
    for case, file in files.items():
        test = {
            "rule_files": [str(RULES)],
            "evaluation_interval": STEP.get(case, "1m"),
            "tests": [played(case)],
        }
        file.write_text(yaml.safe_dump(test))
    run = promtool("test", "rules", *map(str, files.values()))

    assert run.returncode == 0, run.stdout + run.stderr
