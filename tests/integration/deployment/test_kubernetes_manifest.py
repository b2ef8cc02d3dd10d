"""Static checks of the Kubernetes manifest; `make soak` runs it on a real cluster."""

import copy
import json
import os
import re
import subprocess
from pathlib import Path

import pytest
import yaml
from kubernetes_validate.utils import ValidationError, latest_version, validate

from kvraft.cli.deploy.restore import STAGED
from kvraft.config import load, misspelt
from kvraft.node.server import REMOVED_STATUS
from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.harness.releases import text_of

MANIFEST = "deploy/kubernetes.yaml"
OBJECTS = list(yaml.safe_load_all((ROOT / MANIFEST).read_text()))
POLICY, BUDGET, PEERS, CLIENTS, SET = OBJECTS
POD = SET["spec"]["template"]["spec"]
(CONTAINER,) = POD["containers"]
(OLDEST,) = re.findall(
    r"Kubernetes ([\d.]+) or newer", (ROOT / "docs/kubernetes-manifest.md").read_text()
)
PORTS = [each["containerPort"] for each in CONTAINER["ports"]]


@pytest.mark.parametrize("version", [OLDEST, latest_version()])
def test_the_manifest_fits_the_schemas(version):
    for each in OBJECTS:
        assert version.startswith(validate(each, version, strict=True))


def test_the_schemas_refuse_a_misspelt_field():
    wrong = copy.deepcopy(SET)
    (container,) = wrong["spec"]["template"]["spec"]["containers"]
    container["readynessProbe"] = container.pop("readinessProbe")

    with pytest.raises(ValidationError, match="readynessProbe"):
        validate(wrong, OLDEST, strict=True)


def test_the_objects_fit_each_other_and_the_image():
    """Schemas do not tell that."""
    spec, user = SET["spec"], POD["securityContext"]
    selectors = [each["spec"]["selector"] for each in (PEERS, CLIENTS)]
    selectors += [each["spec"]["selector"]["matchLabels"] for each in (BUDGET, SET)]
    image = (ROOT / "Dockerfile").read_text()

    assert selectors == 4 * [selectors[0]]
    assert selectors[0].items() <= spec["template"]["metadata"]["labels"].items()
    assert spec["serviceName"] == PEERS["metadata"]["name"]
    assert {port["port"] for each in (PEERS, CLIENTS) for port in each["spec"]["ports"]} == {*PORTS}
    assert f"USER {user['runAsUser']}:{user['fsGroup']}\n" in image
    assert f"VOLUME {CONTAINER['volumeMounts'][0]['mountPath']}\n" in image


def test_the_network_policy_restricts_only_the_peer_port_and_only_of_new_pods():
    policy = POLICY["spec"]
    peers, others = policy["ingress"]
    *_, released = yaml.safe_load_all(text_of("1.0", MANIFEST))
    ranges = (range(it["port"], it.get("endPort", it["port"]) + 1) for it in others["ports"])

    assert (policy["policyTypes"], others.keys()) == (["Ingress"], {"ports"})
    assert peers == {"ports": [{"port": 4380}], "from": [{"podSelector": SET["spec"]["selector"]}]}
    assert {*range(1, 65_536)}.difference(*ranges) == {4380}
    labels = policy["podSelector"]["matchLabels"]
    assert labels == SET["spec"]["template"]["metadata"]["labels"]
    assert labels.keys() - released["spec"]["template"]["metadata"]["labels"].keys()


KUBECTL_WITH_A_POLICY = """#!/bin/sh
case "$*" in
"get networkpolicy kvraft-peer-port"*) echo 'ingress:[{}];ingress:;' ;;
"get networkpolicy"*) printf '%s ["Ingress"]\\n' kvraft-peer-port own ;;
"describe networkpolicy own") echo "  PodSelector:     app.kubernetes.io/name=$SELECTED" ;;
"get pods"*name=kvraft" -o name") echo pod/kvraft-0 ;;
"get pods"*" -o name") ;;
"patch networkpolicy kvraft-peer-port --type merge --patch"*) echo "$7" ;;
*) exit 9 ;;
esac
"""


@pytest.mark.parametrize(
    ("selected", "options"),
    [("kvraft", []), ("kvraft", ["--check-policies"]), ("shop", ["--check-policies"])],
)
def test_the_rule_that_would_lift_another_policy_is_removed(tmp_path, selected, options):
    (tmp_path / "kubectl").write_text(KUBECTL_WITH_A_POLICY)
    (tmp_path / "kubectl").chmod(0o755)
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "SELECTED": selected, "TIMEOUT": "0"}

    done = captured([ROOT / "deploy/rollout.sh", *options], env=variables)

    patches = [json.loads(line) for line in done.stdout.splitlines()]
    only_peers = {"spec": {"ingress": POLICY["spec"]["ingress"][:1]}}
    assert (done.returncode, patches) == ((1, [only_peers]) if selected == "kvraft" else (0, []))


def test_the_manual_checks_the_policies_before_a_new_cluster_gets_data():
    page = (ROOT / "docs/kubernetes-manifest.md").read_text()
    before = re.findall(r"(.*)\n.* -- (?:kvraft bootstrap|kvraft-deploy restore)", page)

    assert before == 2 * ["deploy/rollout.sh --check-policies &&"]


def test_pods_find_each_other_before_they_are_ready():
    assert SET["spec"]["podManagementPolicy"] == "Parallel"
    assert PEERS["spec"]["publishNotReadyAddresses"]
    assert "publishNotReadyAddresses" not in CLIENTS["spec"]


def test_kubernetes_deletes_no_volume_and_stops_no_member_by_itself():
    spec = SET["spec"]

    assert set(spec["persistentVolumeClaimRetentionPolicy"].values()) == {"Retain"}
    assert spec["updateStrategy"]["type"] == "OnDelete"
    assert "replicas" not in spec


def test_the_immutable_fields_are_those_of_the_first_released_manifest():
    *_, released = yaml.safe_load_all(text_of("0.3", MANIFEST))

    for field in ("serviceName", "podManagementPolicy", "selector", "volumeClaimTemplates"):
        assert SET["spec"][field] == released["spec"][field]


def expanded(text: str, variables: dict[str, str]) -> str:
    """Replace `$(NAME)` as Kubernetes does, by a variable that stands earlier."""
    return re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)


def variables_of(pod: str, namespace: str = "shop") -> dict[str, str]:
    fields = {"metadata.name": pod, "metadata.namespace": namespace}
    found: dict[str, str] = {}
    for each in CONTAINER["env"]:
        if each.get("valueFrom", {}).get("secretKeyRef", {}).get("optional"):
            continue  # the manifest creates no secret
        field = each.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
        found[each["name"]] = fields[field] if field else expanded(each["value"], found)
    return found


def start(pod: str, folder: Path, script: str) -> subprocess.Popen[str]:
    """Start the container's command in `folder`, with a shell script in place of `kvraft`."""
    program = folder / "kvraft"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    variables = variables_of(pod)
    words = [expanded(word, variables) for word in CONTAINER["command"]]
    variables["PATH"] = f"{folder}{os.pathsep}{os.environ['PATH']}"
    variables["KVRAFT_DATA_DIR"] = str(folder / "data")
    return subprocess.Popen(words, env=variables, stdout=subprocess.PIPE, text=True)


def arguments_of(pod: str, folder: Path) -> list[str]:
    """Run the container's command, and return what it gives to `kvraft serve`."""
    output, _ = start(pod, folder, 'printf "%s\\n" "$@"').communicate()
    command, *arguments = output.splitlines()
    assert command == "serve"
    return arguments


@pytest.mark.parametrize("status", [0, 1, REMOVED_STATUS])
def test_only_a_removed_member_moves_its_data_aside(status, tmp_path):
    (tmp_path / "data").mkdir()
    with start("kvraft-3", tmp_path, f"exit {status}") as container:
        assert container.wait() == status

    (kept,) = tmp_path.glob("data*")
    assert (kept.name != "data") == (status == REMOVED_STATUS)


def test_the_node_gets_sigterm_and_the_container_waits_for_it(tmp_path):
    script = "trap 'exit 7' TERM; echo running; while sleep 0.05; do :; done"
    with start("kvraft-0", tmp_path, script) as container:
        assert container.stdout.readline() == "running\n"
        container.terminate()
        assert container.wait() == 7


@pytest.mark.parametrize(("ordinal", "option"), [(0, "--peers"), (2, "--peers"), (3, "--join")])
def test_a_pod_has_settings_that_a_node_accepts(ordinal, option, tmp_path):
    pod = f"kvraft-{ordinal}"
    arguments, variables = arguments_of(pod, tmp_path), variables_of(pod)
    config = load(arguments, variables)

    assert arguments[0].startswith(option)
    assert (config.name, config.cluster, config.rejoin) == (pod, "kvraft.shop", True)
    assert config.insecure
    assert config.advertise == f"{pod}.kvraft-peers.shop.svc:4379"
    assert [config.listen.port, config.peer_listen.port, config.http_listen.port] == PORTS
    assert config.data_dir.parent == Path(CONTAINER["volumeMounts"][0]["mountPath"])
    for service in ("kvraft", f"{pod}.kvraft-peers"):
        suffixes = ("", ".shop", ".shop.svc", ".shop.svc.cluster.local")
        assert {service + suffix for suffix in suffixes} <= config.http_hosts
    assert [*misspelt(variables)] == []


def test_the_longest_namespace_gives_valid_settings(tmp_path):
    variables = variables_of("kvraft-0", "n" * 63)
    config = load(arguments_of("kvraft-0", tmp_path), variables)

    assert config.cluster.startswith("kvraft.nnn")
    assert config.advertise in variables["KVRAFT_ENDPOINTS"].split(", ")


def test_a_restore_happens_at_one_start_only(tmp_path, monkeypatch):
    *shell, script = CONTAINER["command"]
    moved = script.replace(str(STAGED.parent), str(tmp_path))
    monkeypatch.setitem(CONTAINER, "command", [*shell, moved])
    (tmp_path / STAGED.name).write_text("the backup")
    node = 'if [ "$4" = --restore ]; then cat "$5"; fi'

    outputs = [start("kvraft-0", tmp_path, node).communicate()[0] for _ in range(2)]

    assert outputs == ["the backup", ""]
