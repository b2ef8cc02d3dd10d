"""The manifest for Kubernetes, and its page on real nodes; `Kubectl` stands in for Kubernetes."""

import copy
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import grpc
import pytest
import yaml
from command_line import kvraft
from forked_node import ForkedNode
from grpc_health.v1 import health_pb2, health_pb2_grpc
from kubernetes_validate.utils import ValidationError, latest_version, validate
from waiting import until

from kvraft.config import load, misspelt
from kvraft_chaos.machine import free_ports

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
MANIFEST = "deploy/kubernetes.yaml"
OBJECTS = list(yaml.safe_load_all((ROOT / MANIFEST).read_text()))
PEERS, CLIENTS, BUDGET, SET = OBJECTS
POD = SET["spec"]["template"]["spec"]
(CONTAINER,) = POD["containers"]
PAGE = (ROOT / "docs/kubernetes.md").read_text()
BLOCKS = re.findall(r"^```sh\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
APPLY, BEGIN, GROW, SHRINK = (block.splitlines() for block in BLOCKS)
(OLDEST,) = re.findall(r"Kubernetes ([\d.]+) or newer", PAGE)
NAMESPACE = "shop"
PORTS = [each["containerPort"] for each in CONTAINER["ports"]]
MOST_PODS = 5
REMOVED = 4
"""The exit status of a node that was removed."""
LIMIT_S = 60.0
"""For a node on a busy machine."""


# -- The manifest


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

    assert selectors == 4 * [spec["template"]["metadata"]["labels"]]
    assert spec["serviceName"] == PEERS["metadata"]["name"]
    assert {port["port"] for each in (PEERS, CLIENTS) for port in each["spec"]["ports"]} == {*PORTS}
    assert f"USER {user['runAsUser']}:{user['fsGroup']}\n" in image
    assert f"VOLUME {CONTAINER['volumeMounts'][0]['mountPath']}\n" in image


def test_pods_find_each_other_before_they_are_ready():
    assert SET["spec"]["podManagementPolicy"] == "Parallel"
    assert PEERS["spec"]["publishNotReadyAddresses"]
    assert "publishNotReadyAddresses" not in CLIENTS["spec"]


def test_applying_the_manifest_again_deletes_no_volume():
    assert "replicas" not in SET["spec"]


def expanded(text: str, variables: dict[str, str]) -> str:
    """Replace `$(NAME)` as Kubernetes does, by a variable that stands earlier."""
    return re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)


def variables_of(pod: str) -> dict[str, str]:
    fields = {"metadata.name": pod, "metadata.namespace": NAMESPACE}
    found: dict[str, str] = {}
    for each in CONTAINER["env"]:
        field = each.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
        found[each["name"]] = fields[field] if field else expanded(each["value"], found)
    return found


def arguments_of(pod: str, folder: Path) -> list[str]:
    """Run the container's command, and return what it gives to `kvraft serve`."""
    program = folder / "kvraft"
    program.write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    program.chmod(0o755)
    variables = variables_of(pod)
    words = [expanded(word, variables) for word in CONTAINER["command"]]
    variables["PATH"] = f"{folder}{os.pathsep}{os.environ['PATH']}"
    run = subprocess.run(words, env=variables, check=True, capture_output=True, text=True)
    command, *arguments = run.stdout.splitlines()
    assert command == "serve"
    return arguments


@pytest.mark.parametrize(("ordinal", "option"), [(0, "--peers"), (2, "--peers"), (3, "--join")])
def test_a_pod_has_settings_that_a_node_accepts(ordinal, option, tmp_path):
    pod = f"kvraft-{ordinal}"
    arguments, variables = arguments_of(pod, tmp_path), variables_of(pod)
    config = load(arguments, variables)

    assert arguments[0] == option
    assert (config.name, config.cluster, config.rejoin) == (pod, "kvraft.shop", True)
    assert config.advertise == f"{pod}.kvraft-peers.shop.svc:4379"
    assert [config.listen.port, config.peer_listen.port, config.http_listen.port] == PORTS
    assert config.data_dir.parent == Path(CONTAINER["volumeMounts"][0]["mountPath"])
    assert "kvraft" in config.http_hosts
    assert [*misspelt(variables)] == []


# -- The page


class Kubectl:
    """What the page asks of Kubernetes: pods are processes, their names ports of this machine."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.pods: dict[str, subprocess.Popen[bytes]] = {}
        places = [(f"kvraft-{number}", port) for number in range(MOST_PODS) for port in PORTS]
        self._ports = dict(zip(places, free_ports(len(places)), strict=True))

    def here(self, text: str, pod: str) -> str:
        """Return a text of one pod with the addresses and folders of this machine."""
        text = re.sub(
            r"(?:0\.0\.0\.0|(kvraft-\d)\.kvraft-peers(?:\.shop\.svc)?):(\d+)",
            lambda found: f"127.0.0.1:{self._ports[found[1] or pod, int(found[2])]}",
            text,
        )
        return text.replace("/var/lib/kvraft", str(self.folder / pod))

    def variables(self, pod: str) -> dict[str, str]:
        return {name: self.here(value, pod) for name, value in variables_of(pod).items()}

    def run(self, line: str) -> tuple[int, str]:
        """Return the exit status of a line, and what it printed."""
        match shlex.split(line):
            case ["kubectl", "apply", "-f", file] if file == MANIFEST:
                self.scale(SET["spec"].get("replicas", len(self.pods) or 1))
            case ["kubectl", "scale", "statefulset", "kvraft", "--replicas", number]:
                self.scale(int(number))
            case ["kubectl", "exec", pod, "--", "kvraft", *words] if pod in self.pods:
                done = kvraft(*(self.here(word, pod) for word in words), **self.variables(pod))
                return done.exit_code, done.output or repr(done.exception)
            case _:
                pytest.fail(f"the stand-in does not know: {line}")
        return 0, ""

    def done(self, *lines: str) -> str:
        """Type lines that must succeed, and return what the last one printed."""
        for line in lines:
            status, printed = self.run(line)
            assert status == 0, printed
        return printed

    def scale(self, replicas: int) -> None:
        wanted = {f"kvraft-{number}" for number in range(replicas)}
        for pod in self.pods.keys() - wanted:
            self.pods[pod].kill()
            self.pods.pop(pod).wait(LIMIT_S)
            if SET["spec"]["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Delete":
                shutil.rmtree(self.folder / pod)
        for pod in sorted(wanted - self.pods.keys()):
            self.start(pod)

    def start(self, pod: str) -> None:
        (self.folder / pod / "lost+found").mkdir(parents=True, exist_ok=True)
        arguments = [self.here(word, pod) for word in arguments_of(pod, self.folder)]
        words = [sys.executable, "-m", "kvraft", "serve", *arguments]
        with (self.folder / f"{pod}.log").open("a") as log:
            self.pods[pod] = ForkedNode(words, stderr=log, env=self.variables(pod))

    def passes(self, probe: str, pod: str) -> bool:
        asked: dict[str, Any] = CONTAINER[f"{probe}Probe"]["grpc"]
        request = health_pb2.HealthCheckRequest(service=asked.get("service", ""))
        with grpc.insecure_channel(f"127.0.0.1:{self._ports[pod, asked['port']]}") as channel:
            health = health_pb2_grpc.HealthStub(channel)
            told = health.Check(request, timeout=LIMIT_S, wait_for_ready=True)
        return told.status == health_pb2.HealthCheckResponse.SERVING

    def waits(self, pod: str) -> bool:
        """Return whether a pod is left running, and gets no clients."""
        passed = [self.passes(probe, pod) for probe in ("startup", "liveness", "readiness")]
        return passed == [True, True, False]

    def until_ready(self) -> None:
        until(lambda: all(self.passes("readiness", pod) for pod in self.pods), LIMIT_S)


@pytest.fixture
def kubectl(tmp_path):
    found = Kubectl(tmp_path)
    yield found
    found.scale(0)


def test_a_cluster_starts_grows_shrinks_and_grows_again(kubectl):
    inside = "kubectl exec kvraft-0 -- kvraft"
    kubectl.done(*APPLY)
    assert all(map(kubectl.waits, kubectl.pods))
    until(lambda: kubectl.run(BEGIN[0])[0] == 0, LIMIT_S)
    kubectl.until_ready()
    assert "leader" in kubectl.done(*BEGIN[1:])
    kubectl.done(f"{inside} put k kept")

    scale, add = GROW
    kubectl.done(scale)
    assert kubectl.waits("kvraft-3")
    kubectl.done(add, APPLY[0])
    kubectl.until_ready()
    assert len(kubectl.pods) == MOST_PODS

    *remove, scale = SHRINK
    kubectl.done(*remove)
    assert [kubectl.pods[pod].wait(LIMIT_S) for pod in ("kvraft-3", "kvraft-4")] == 2 * [REMOVED]
    kubectl.start("kvraft-4")
    assert kubectl.pods["kvraft-4"].wait(LIMIT_S) == REMOVED
    kubectl.done(scale)
    kubectl.until_ready()

    kubectl.done(*GROW)
    kubectl.until_ready()
    assert "kept" in kubectl.done(f"{inside} --endpoints kvraft-4.kvraft-peers:4379 get k")
