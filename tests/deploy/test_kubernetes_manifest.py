"""Static checks of the Kubernetes manifest; `make soak` runs it on a real cluster."""

import copy
import os
import re
import subprocess
from pathlib import Path

import pytest
import yaml
from kubernetes_validate.utils import ValidationError, latest_version, validate

from kvraft.config import load, misspelt
from kvraft.deploy.restore import STAGED
from kvraft.node.server import REMOVED_STATUS
from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.harness.releases import text_of
from tests.support.manual.network_policy import REPLACE_OLD_POLICY, REPLACEMENT

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

MANIFEST = "deploy/kubernetes.yaml"
OBJECTS = list(yaml.safe_load_all((ROOT / MANIFEST).read_text()))
BUDGET, PEERS, CLIENTS, SET = OBJECTS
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


def test_the_manuals_policy_admits_only_the_nodes_and_labelled_clients():
    policy, selector = yaml.safe_load(REPLACEMENT), SET["spec"]["selector"]
    nodes, clients = policy["spec"]["ingress"]

    assert validate(policy, OLDEST, strict=True)
    assert policy["spec"]["podSelector"] == selector
    assert nodes == {"ports": [{"port": it} for it in PORTS], "from": [{"podSelector": selector}]}
    assert clients == {
        "ports": [{"port": each["port"]} for each in CLIENTS["spec"]["ports"]],
        "from": [{"podSelector": {"matchLabels": {"kvraft/client": "true"}}}],
    }


def test_an_edited_policy_of_release_2_0_still_selects_the_nodes():
    old, *_ = yaml.safe_load_all(text_of("2.0", MANIFEST))
    selected = old["spec"]["podSelector"]["matchLabels"]

    assert selected.items() <= SET["spec"]["template"]["metadata"]["labels"].items()
    assert old["metadata"]["name"] != yaml.safe_load(REPLACEMENT)["metadata"]["name"]


KUBECTL = """#!/bin/sh
case "$*" in
"get networkpolicy kvraft-peer-port"*) cat rules ;;
"apply -f kvraft-policy.yaml") test -e kvraft-policy.yaml && echo applied ;;
"delete networkpolicy kvraft-peer-port") : > rules && echo deleted ;;
*) echo "unexpected: $*" && exit 9 ;;
esac
"""
RELEASED, EDITED, ABSENT = "ingress:[{}];ingress:;", "ingress:[{}];ingress:[{}];", ""
"""What kubectl prints for the sources of the old policy's rules."""


def with_old_policy(rules: str, folder: Path, commands: str) -> tuple[int, list[str]]:
    """Run commands with a stand-in for kubectl. Return their status, and the changes they made."""
    (folder / "rules").write_text(rules)
    (folder / "kubectl").write_text(KUBECTL)
    (folder / "kubectl").chmod(0o755)
    (folder / "deploy").symlink_to(ROOT / "deploy")
    variables = {"PATH": f"{folder}:{os.environ['PATH']}", "TIMEOUT": "0"}
    done = captured(["sh", "-c", commands], env=variables, cwd=folder)
    return done.returncode, done.stdout.splitlines()


@pytest.mark.parametrize(
    ("rules", "option", "status"),
    [
        (RELEASED, "", 1),
        (RELEASED, "--check-policies", 1),
        (EDITED, "--check-policies", 0),
        (ABSENT, "--check-policies", 0),
    ],
)
def test_the_rollout_stops_at_a_rule_without_sources_and_changes_no_policy(
    tmp_path, rules, option, status
):
    assert with_old_policy(rules, tmp_path, f"deploy/rollout.sh {option}") == (status, [])


@pytest.mark.parametrize(
    ("rules", "changes"),
    [(RELEASED, ["applied", "deleted"]), (EDITED, ["applied"]), (ABSENT, ["applied"])],
)
def test_the_upgrade_step_deletes_only_a_policy_that_admits_everybody(tmp_path, rules, changes):
    (tmp_path / "kvraft-policy.yaml").write_text(REPLACEMENT)

    assert with_old_policy(rules, tmp_path, REPLACE_OLD_POLICY) == (0, changes)


def test_the_upgrade_step_keeps_the_old_policy_without_a_replacement(tmp_path):
    assert with_old_policy(RELEASED, tmp_path, REPLACE_OLD_POLICY) == (1, [])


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
