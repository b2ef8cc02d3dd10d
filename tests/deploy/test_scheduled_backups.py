"""The claim of the chart's scheduled backups, and the alerts about backup jobs."""

import json
import subprocess

import pytest
import yaml

from kvraft.deploy import backup_claim
from kvraft.deploy.site import DeployError
from tests.harness.paths import ROOT
from tests.harness.tools import require

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


class ClaimApi:
    """Binds a claim of 4Gi once a pod mounts it, and expands a claim only to 8Gi."""

    def __init__(self):
        self.claim, self.pods = {}, []

    def get(self, _path):
        return self.claim

    @property
    def size(self):
        return self.claim["spec"]["resources"]["requests"]["storage"]

    def request(self, method, path, body=None, tolerated=()):
        if method == "POST":
            self.claim = body | {"status": {"phase": "Pending"}}
        elif path == backup_claim.CONSUMER:
            self.pods.append(body["spec"]["replicas"])
            if self.pods[-1] and self.size == "4Gi":
                self.claim["status"]["phase"] = "Bound"
        elif method == "PATCH":
            if body["spec"]["resources"]["requests"]["storage"] != "8Gi":
                raise DeployError("forbidden")
            self.claim["spec"] |= body["spec"]
        return self.claim


def provide(api, size):
    backup = {"schedule": "@daily", "size": size}
    values = {"backup": backup, "archive": {"enabled": False}, "storage": {"className": ""}}
    backup_claim.provide(api, values)
    return api.size


def test_the_archive_gets_a_claim_of_its_own_class():
    api, archive = ClaimApi(), {"enabled": True, "size": "4Gi", "className": "remote"}
    values = {"backup": {"schedule": ""}, "archive": archive, "storage": {"className": "local"}}

    backup_claim.provide(api, values)
    assert (api.claim["metadata"]["name"], api.claim["spec"]["storageClassName"]) == (
        "kvraft-archive",
        "remote",
    )
    api.claim["status"]["phase"], archive["size"] = "Bound", "8Gi"
    backup_claim.provide(api, values)
    assert (api.size, api.pods) == ("8Gi", [])


def test_the_claim_is_bound_once_and_only_grows():
    api = ClaimApi()

    sizes = [provide(api, size) for size in ("4Gi", "4096Mi", "8Gi", "4Gi")]

    assert (sizes, api.pods) == (["4Gi", "4Gi", "8Gi", "8Gi"], [1, 0])
    with pytest.raises(DeployError, match=r"backup\.size=8Gi"):
        provide(api, "1Ti")


def test_an_unbound_claim_fails_the_hook_with_any_size(monkeypatch):
    monkeypatch.setattr(backup_claim, "BIND_S", 0)
    api = ClaimApi()

    for size in ("100Gi", "4Gi"):
        with pytest.raises(DeployError, match="kubectl delete pvc kvraft-backups"):
            provide(api, size)
    assert api.pods == [1, 0]


def assert_alerts(rules, cases, folder):
    """Each case has series with one value per minute, and the alert, if any, at some minutes."""
    tests = [
        {
            "name": name,
            "interval": "1m",
            "input_series": [{"series": it, "values": values} for it, values in series.items()],
            "promql_expr_test": [
                {
                    "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
                    "eval_time": f"{minute}m",
                    "exp_samples": alert and [{"labels": f'{{alertname="{alert}"}}', "value": 1}],
                }
                for minute, alert in alerts.items()
            ],
        }
        for name, (series, alerts) in cases.items()
    ]
    (folder / "test.yml").write_text(json.dumps({"rule_files": [str(rules)], "tests": tests}))
    subprocess.run([require("promtool"), "test", "rules", folder / "test.yml"], check=True)


def cron_job(scheduled=None, succeeded=None, active="0x120", upcoming="86400x120"):
    series = {
        "status_last_schedule_time": scheduled,
        "status_last_successful_time": succeeded,
        "status_active": active,
        "next_schedule_time": upcoming,
    }
    labels = '{namespace="shop",cronjob="kvraft-backup"}'
    return {f"kube_cronjob_{name}{labels}": values for name, values in series.items() if values}


def test_the_chart_alerts_if_backups_fail_or_never_run(tmp_path):
    options = "--namespace shop --kube-version 1.34.0 --show-only templates/backup-alerts.yaml"
    values = "--set=prometheus.enabled=true,backup.schedule=@daily"
    command = [require("helm"), "template", ROOT / "deploy/chart", *options.split(), values]
    rules = tmp_path / "rules.yml"
    rules.write_text(json.dumps(yaml.safe_load(subprocess.check_output(command))["spec"]))
    failed, late = "KvraftBackupFailed", "KvraftBackupNotScheduled"
    other = 'kube_cronjob_status_last_successful_time{namespace="other",cronjob="kvraft-backup"}'

    cases = {
        "not yet due": (cron_job(), {100: None}),
        "slow success": (cron_job("1x120", "_x40 2400x80", "1x39 0x80"), {30: None, 100: None}),
        "always running": (cron_job("60+60x120", "30+60x120", "1x120"), {100: None}),
        "first job fails": (cron_job("1x120") | {other: "9x120"}, {4: None, 6: failed}),
        "later job fails": (
            cron_job("1x9 600x110", "9x29 1800x90"),
            {9: None, 16: failed, 31: None},
        ),
        "every job hangs": (cron_job("1x59 3600x60", active="1x120"), {59: None, 66: failed}),
        "no job starts": (cron_job(upcoming="60x120"), {60: None, 80: late}),
        "suspended": (cron_job("1x120", "9x120", upcoming=None), {16: late}),
        "no kube-state-metrics": ({}, {14: None, 16: late}),
    }
    assert_alerts(rules, cases, tmp_path)


def test_the_chart_alerts_if_its_archiver_never_reports(tmp_path):
    options = "--namespace shop --kube-version 1.34.0 --show-only templates/archive.yaml"
    values = "--set=prometheus.enabled=true,archive.enabled=true"
    command = [require("helm"), "template", ROOT / "deploy/chart", *options.split(), values]
    *_, rule = yaml.safe_load_all(subprocess.check_output(command))
    (rules := tmp_path / "rules.yml").write_text(json.dumps(rule["spec"]))
    metric = 'kvraft_last_archive_timestamp_seconds{{namespace="shop",instance="{}"}}'.format
    series = {metric("a"): "0x60", metric("b"): "0x20 1260+60x40"}

    assert_alerts(rules, {"late": (series, {14: None, 16: "KvraftNoArchive", 22: None})}, tmp_path)


def test_a_job_of_the_user_alerts_until_it_records_a_checked_backup(tmp_path):
    alert = "KvraftNoCheckedBackup"
    series = {"kvraft_checked_backup_timestamp_seconds": "_x30 1800x1700"}
    cases = {"one success": (series, {20: alert, 31: None, 26 * 60: None, 27 * 60: alert})}

    assert_alerts(ROOT / "monitoring/backup-alerts.yml", cases, tmp_path)
