"""What the chart renders for a platform's values. `make release` installs it on a real cluster."""

import json
import shutil

import pytest
import yaml

from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.harness.releases import text_of
from tests.support.containers.argo_cd import hook_phases

pytestmark = [
    pytest.mark.tier("slow"),
    pytest.mark.skipif(not shutil.which("helm"), reason="helm is not installed"),
    pytest.mark.usefixtures("forked_nodes"),
]

CHART = ROOT / "deploy/chart"
IDS = ("runAsUser", "runAsGroup", "fsGroup")
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
SCHEDULING = {
    "nodeSelector": {"pool": "db"},
    "tolerations": [{"key": "pool", "operator": "Exists"}],
    "priorityClassName": "high",
}
AFFINITY = {
    "nodeAffinity": {REQUIRED: {"nodeSelectorTerms": []}},
    "podAntiAffinity": {REQUIRED: [{"topologyKey": "rack"}]},
}
SPREAD = {"maxSkew": 1, "topologyKey": "rack", "whenUnsatisfiable": "DoNotSchedule"}
PLATFORM = SCHEDULING | {
    "affinity": AFFINITY,
    "topologySpreadConstraints": [SPREAD],
    "podLabels": {"team": "7"},
    "podAnnotations": {"note": "a: b"},
    "podSecurityContext": {"runAsUser": 1000680000, "runAsGroup": None, "fsGroup": ""},
    "cpuLimit": 2,
    "settings": {"login_ttl_s": 31536000},
    "backup": {"schedule": "@daily"},
    "archive": {"enabled": True, "keep": "30d"},
    "prometheus": {"enabled": True},
}


def helm(values, chart=CHART):
    words = ["helm", "template", "kvraft", chart, "--namespace", "shop", "-f", "-"]
    return captured(words, input=json.dumps(values))


def render(values, chart=CHART):
    done = helm(values, chart)
    assert done.returncode == 0, done.stderr
    return [each for each in yaml.safe_load_all(done.stdout) if each]


def pods(objects):
    specs = ((each["metadata"]["name"], each.get("spec", {})) for each in objects)
    specs = ((name, spec.get("jobTemplate", {}).get("spec", spec)) for name, spec in specs)
    return {name: spec["template"] for name, spec in specs if "template" in spec}


@pytest.fixture(scope="module")
def objects():
    return render(PLATFORM)


def test_platform_settings_reach_every_pod(objects):
    assert len(pods(objects)) >= 5
    for name, pod in pods(objects).items():
        spec, metadata = pod["spec"], pod["metadata"]
        assert {field: spec[field] for field in SCHEDULING} == SCHEDULING
        assert spec["affinity"]["nodeAffinity"] == AFFINITY["nodeAffinity"]
        assert ("podAntiAffinity" in spec["affinity"]) == (name == "kvraft")
        assert (metadata["labels"]["team"], metadata["annotations"]) == ("7", {"note": "a: b"})
        ids = [spec["securityContext"].get(each, "omitted") for each in IDS]
        assert ids == [1000680000, "omitted", "omitted"]
        assert {each["resources"]["limits"]["cpu"] for each in spec["containers"]} == {"2"}


def test_nodes_prefer_separate_zones_and_take_their_settings(objects):
    spec = pods(objects)["kvraft"]["spec"]
    apart = spec["affinity"]["podAntiAffinity"]

    assert apart[REQUIRED] == AFFINITY["podAntiAffinity"][REQUIRED]
    assert "topology.kubernetes.io/zone" in json.dumps(apart)
    assert spec["topologySpreadConstraints"] == [SPREAD]
    assert {"name": "KVRAFT_LOGIN_TTL_S", "value": "31536000"} in spec["containers"][0]["env"]


def test_only_the_open_chart_is_insecure_and_no_chart_lifts_a_network_policy(objects):
    opened = render({"secure": False})

    assert "KVRAFT_INSECURE" not in json.dumps(objects)
    assert "KVRAFT_INSECURE" in json.dumps(pods(opened)["kvraft"])
    assert "NetworkPolicy" not in {each["kind"] for each in (*objects, *opened)}


def test_the_archiver_is_optional_and_has_only_its_own_claim_and_the_token_for_backups(objects):
    def claims(name):
        volumes = pods(objects)[name]["spec"]["volumes"]
        return [
            it["persistentVolumeClaim"]["claimName"]
            for it in volumes
            if "persistentVolumeClaim" in it
        ]

    archiver = json.dumps(pods(objects)["kvraft-archive"])
    assert "kvraft-archive" not in pods(render({}))
    assert [claims(f"kvraft-{it}") for it in ("archive", "admin", "backup")] == [
        ["kvraft-archive"], ["kvraft-backups"], ["kvraft-backups"],
    ]  # fmt: skip
    assert ("--keep 30d" in archiver, '"kvraft-backup"' in archiver) == (True, True)
    assert "kvraft-admin" not in archiver


def test_tls_ports_declare_their_protocol(objects):
    ports = [port for it in objects if it["kind"] == "Service" for port in it["spec"]["ports"]]

    assert {(it["name"], it["appProtocol"]) for it in ports} == {
        (name, "tls") for name in ("grpc", "peer", "http")
    }


def test_a_sync_owns_no_data_and_needs_no_post_sync_hook(objects):
    for each in objects:
        assert each["kind"] not in ("Secret", "PersistentVolumeClaim")
        assert each["metadata"]["namespace"] == "shop"
        assert "PostSync" not in hook_phases(each)


def test_permanent_roles_change_only_named_objects(objects):
    (role,) = (each for each in objects if "rules" in each and not hook_phases(each))

    for rule in role["rules"]:
        if (rule["resources"], rule["verbs"]) != (["pods"], ["list"]):
            assert {name.split("-")[0] for name in rule["resourceNames"]} == {"kvraft"}


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"settings": {"rejoin": False}}, "settings.rejoin"),
        ({"settings": {"require_access_control": False}}, "settings.require_access_control"),
        ({"settings": {"insecure": True}}, "settings.insecure"),
        ({"podLabels": {"app.kubernetes.io/name": "shop"}}, "podLabels"),
        ({"extraHosts": ["a\n- b"]}, "extraHosts"),
        ({"archive": {"keep": "7d; id"}}, "keep"),
        ({"apiServer": "https://api.example:6443"}, "apiServer"),
        ({"tls": {"clientCaSecret": "users"}}, "tls.clientAuth"),
        ({"tls": {"clientAuth": "optional", "clientCrl": True}}, "tls.clientCaSecret"),
        ({"tls": {"lifetimeSeconds": 10**12}}, "lifetimeSeconds"),
        (
            {"topologySpreadConstraints": [SPREAD | {"whenUnsatisfiable": "No"}]},
            "whenUnsatisfiable",
        ),
        ({"affinity": {"podAntiAffinity": {REQUIRED: [{"labelSelector": {}}]}}}, "topologyKey"),
    ],
)
def test_unsafe_values_are_refused(values, named):
    done = helm(values)

    assert done.returncode
    assert named in done.stderr


def test_the_reused_values_of_0_5_get_the_new_defaults(tmp_path):
    """`--reuse-values` replaces the chart's values.yaml with the installed one."""
    chart = shutil.copytree(CHART, tmp_path / "chart")
    (chart / "values.yaml").write_text(text_of("0.5", "deploy/chart/values.yaml"))
    values = {"backup": {"schedule": "@daily"}, "podSecurityContext": {"runAsUser": 5}}
    values["archive"] = {"enabled": True}

    for name in ("kvraft", "kvraft-archive"):
        assert pods(render(values, chart))[name] == pods(render(values))[name]
