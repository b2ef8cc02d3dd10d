"""A namespace on a real Kubernetes, in which tests type the commands of the manual."""

import json
import os
import re
import secrets
import shlex
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.harness.releases import commit_of
from tests.harness.waiting import until
from tests.support.containers.writer_checks import Application

CONTEXT = os.environ.get("KVRAFT_TEST_KUBE_CONTEXT", "")
API = os.environ.get("KVRAFT_TEST_KUBE_API", "")
"""The chart's value `apiServer`."""
MANIFEST = "deploy/kubernetes.yaml"
MANIFEST_IMAGE = "kvraft:local"
IMAGE = os.environ.get("KVRAFT_TEST_IMAGE") or MANIFEST_IMAGE
SELECTOR = "--selector app.kubernetes.io/name=kvraft"
LIMIT_S = 240.0
"""Time limit for pods to reach a state, which includes pulling the image and binding volumes."""
SMALLER = {
    "requests: {cpu: 500m, memory: 1Gi}": "requests: {cpu: 50m, memory: 128Mi}",
    "cpu: 500m #": "cpu: 100m #",
    "4Gi": "1Gi",
    "8Gi": "2Gi",
}
"""Replacements in the manifest, the values and the commands, so that a small machine suffices."""
Object = dict[str, Any]
OPEN_CLIENT = {
    "enableServiceLinks": False,
    "containers": [{"env": [{"name": "KVRAFT_ENDPOINTS", "value": "kvraft:4379"}]}],
}


def smaller(text: str) -> str:
    for old, new in SMALLER.items():
        text = text.replace(old, new)
    return text


def program(name: str) -> list[str]:
    """Return a container command that runs a module of this directory."""
    return ["python", "-c", Path(__file__).with_name(f"{name}.py").read_text()]


def is_ready(pod: Object) -> bool:
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", ())}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def container_of(pod: Object) -> Object:
    """Return the status of a pod's container, which is empty until the pod is scheduled."""
    return next(iter(pod["status"].get("containerStatuses", ())), {})


def started_at(pod: Object) -> float | None:
    """Return when a pod's container started, or None if it does not run."""
    running = container_of(pod).get("state", {}).get("running")
    return running and datetime.fromisoformat(running["startedAt"]).timestamp()


def uids(objects: dict[str, Object]) -> dict[str, str]:
    return {name: each["metadata"]["uid"] for name, each in objects.items()}


class Namespace:
    """Runs commands in `folder`. Its `kubectl` and `helm` use one context and namespace."""

    def __init__(self, context: str, name: str, folder: Path) -> None:
        self.name, self.folder = name, folder
        for tool, option in (("kubectl", "--context"), ("helm", "--kube-context")):
            found = shutil.which(tool)
            assert found, f"KVRAFT_TEST_KUBE_CONTEXT is set, but {tool} is not installed"
            words = shlex.join([found, option, context, "--namespace", name])
            (folder / tool).write_text(f'#!/bin/sh\nexec {words} "$@"\n')
            (folder / tool).chmod(0o755)
        self._environment = {**os.environ, "PATH": f"{folder}{os.pathsep}{os.environ['PATH']}"}
        shutil.copytree(ROOT / "deploy", folder / "deploy")
        self._adapt_values("deploy/chart")

    def _adapt_values(self, chart: str) -> None:
        values = self.folder / chart / "values.yaml"
        values.write_text(
            smaller(values.read_text()).replace('apiServer: ""', f'apiServer: "{API}"')
        )

    def unpack_chart(self, release: str) -> str:
        """Put the chart of a release into the folder, and return its path."""
        words = ["git", "-C", str(ROOT), "archive", f"--prefix={release}/", commit_of(release)]
        self.run(f"{shlex.join(words)} deploy/chart monitoring | tar -x")
        self._adapt_values(chart := f"{release}/deploy/chart")
        return chart

    def write_manifest(self, image: str = IMAGE, text: str | None = None) -> None:
        """Put an image into the manifest, or into the `text` of another manifest."""
        text = text or (ROOT / MANIFEST).read_text()
        (self.folder / MANIFEST).write_text(smaller(text).replace(MANIFEST_IMAGE, image))

    def attempt(self, commands: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return captured(
            [
                "bash",
                "-e",
                "-o",
                "pipefail",
                "-c",
                smaller(commands).replace(MANIFEST_IMAGE, IMAGE),
            ],
            cwd=self.folder,
            env=self._environment,
            input=stdin,
        )

    def run(self, commands: str, stdin: str = "") -> str:
        """Run commands that must succeed, and return their standard output."""
        done = self.attempt(commands, stdin)
        assert done.returncode == 0, f"{commands}\n{done.stdout}{done.stderr}"
        return done.stdout

    def get(self, what: str) -> Object:
        return json.loads(self.run(f"kubectl get {what} -o json"))

    def _by_name(self, kind: str) -> dict[str, Object]:
        return {each["metadata"]["name"]: each for each in self.get(f"{kind} {SELECTOR}")["items"]}

    def pods(self) -> dict[str, Object]:
        return self._by_name("pods")

    def claims(self) -> dict[str, Object]:
        return self._by_name("pvc")

    def await_pods(self, count: int, test: Callable[[Object], Any] = is_ready) -> dict[str, Object]:
        """Wait until there are `count` pods that all pass the test, and return them."""
        pods: dict[str, Object] = {}

        def arrived() -> bool:
            nonlocal pods
            pods = self.pods()
            return len(pods) == count and all(map(test, pods.values()))

        until(arrived, LIMIT_S, f"{count} pods with {test.__name__}")
        return pods

    def status(self, pod: str = "kvraft-0") -> dict[str, Object]:
        """Return what `kvraft status` in a pod shows, by node name."""
        shown = json.loads(self.run(f"kubectl exec {pod} -- kvraft --timeout 10 status -o json"))
        return {node["name"]: node for node in shown["nodes"]}

    def start_pod(self, name: str, spec: Object, command: list[str]) -> None:
        """Run a command in a new pod. `spec` has one container, which gets the image."""
        container = spec["containers"][0] | {"name": name, "image": IMAGE, "command": command}
        container["resources"] = {"requests": {"cpu": "100m"}}
        spec = spec | {"containers": [container], "restartPolicy": "Never"}
        spec["terminationGracePeriodSeconds"] = 1
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
        self.run(f"kubectl delete pod {name} --ignore-not-found")
        self.run("kubectl create -f -", json.dumps(pod))

    def start_writer(self, spec: Object, prefix: str, mode: str = "http") -> Application:
        """Start steady_writer.py in the pod `writer`, in place of an earlier one."""
        self.start_pod("writer", spec, [*program("steady_writer"), prefix, mode])
        until(lambda: started_at(self.get("pod writer")), LIMIT_S, "the writer's pod")
        return Application(
            prefix,
            lambda: self.run("kubectl logs writer"),
            lambda code: self.run("kubectl exec -i writer -- python -", code),
        )

    def pod_serving(self, client: str) -> str | None:
        """Return the pod that has gRPC connections from the pod `client`, if exactly one has."""
        address = ip_address(self.get(f"pod {client}")["status"]["podIP"]).packed
        words = (address[at : at + 4][::-1].hex().upper() for at in range(0, len(address), 4))
        established = re.compile(rf":{4379:04X} \w*{''.join(words)}:\w+ 01 ")
        serving = [
            pod
            for pod in self.pods()
            if established.search(self.run(f"kubectl exec {pod} -- sh -c 'cat /proc/net/tcp*'"))
        ]
        return serving[0] if len(serving) == 1 else None

    def partition(self, name: str, seconds: float) -> None:
        """Cut a pod off from the other kvraft pods, and return when the partition has ended."""
        pods = self.pods()
        pod = pods.pop(name)
        others = [each["ip"] for other in pods.values() for each in other["status"]["podIPs"]]
        added = pod["spec"].setdefault("ephemeralContainers", [])
        container = f"partition-{len(added)}"
        root = {"runAsUser": 0, "runAsNonRoot": False, "capabilities": {"add": ["NET_ADMIN"]}}
        command = [*program("kubernetes_partition"), str(seconds), *others]
        added.append(
            {"name": container, "image": IMAGE, "command": command, "securityContext": root}
        )
        del pod["metadata"]["resourceVersion"]
        path = f"/api/v1/namespaces/{self.name}/pods/{name}/ephemeralcontainers"
        self.run(f"kubectl replace --raw {path} -f -", json.dumps(pod))
        readiness = set()

        def ended() -> Object | None:
            now = self.get(f"pod {name}")
            readiness.add(is_ready(now))
            statuses = now["status"].get("ephemeralContainerStatuses", ())
            return {it["name"]: it["state"].get("terminated") for it in statuses}.get(container)

        exit_code = until(ended, LIMIT_S, "the end of the partition")["exitCode"]
        assert exit_code == 0, self.run(f"kubectl logs {name} -c {container}")
        assert False in readiness, f"{name} stayed ready during the partition"

    def diagnosis(self) -> str:
        """Return the state and the latest log lines of all pods, for a failed test."""
        done = self.attempt(
            "kubectl get pods,pvc -o wide\n"
            f"kubectl logs {SELECTOR} --prefix --tail 60 --ignore-errors\n"
            "kubectl logs --selector "
            "'app.kubernetes.io/name in (kvraft-hook, kvraft-admin, kvraft-archive)' "
            "--prefix --tail 30 --ignore-errors"
        )
        return done.stdout + done.stderr


@contextmanager
def namespace(length: int, folder: Path) -> Iterator[Namespace]:
    """Create a namespace whose name has at least `length` characters, and delete it afterwards."""
    name = f"kvraft-test-{secrets.token_hex(4)}".ljust(length, "x")
    kube = Namespace(CONTEXT, name, folder)
    kube.run(f"kubectl create namespace {name}")
    try:
        until(
            lambda: kube.attempt("kubectl get sa default").returncode == 0,
            LIMIT_S,
            "the service account",
        )
        yield kube
    finally:
        policies = "validatingadmissionpolicy,validatingadmissionpolicybinding"
        kube.attempt(f"kubectl delete {policies} kvraft-{name} --ignore-not-found")
        kube.run(f"kubectl delete namespace {name} --wait=false")


@contextmanager
def diagnosed(kube: Namespace) -> Iterator[None]:
    """Print the pods' logs after the block; pytest shows them if the test fails."""
    try:
        yield
    finally:
        print(kube.diagnosis())  # noqa: T201
