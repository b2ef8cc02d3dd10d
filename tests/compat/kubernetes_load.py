"""The load of a Kubernetes cluster on its API server: kubelets, changing pods, and informers."""

import itertools
import json
import re
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import NamedTuple

from tests.compat.kubernetes_control_plane import ControlPlane

NODES = "/api/v1/nodes"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
PODS = "/api/v1/namespaces/default/pods"
RENEWAL_S = 10
"""The interval at which a kubelet renews its Lease."""
PADDING_BYTES = 4_200
"""With its defaults and managed fields, a pod then takes 5 KB in the store."""
CONNECTIONS = 16
"""Connections, and thus concurrent requests, for each kind of object."""
WATCH_S = 30
"""An informer renews its watch at this interval."""
METADATA = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
"""Responses in this format lack the pod's padding, so that the load itself is cheap."""
VERSION = re.compile(rb'"resourceVersion":"(\d+)"')


def create_objects(plane: ControlPlane, nodes: int, pods: int) -> None:
    def node(number):
        return {"metadata": {"name": f"node-{number}"}}

    def lease(number):
        spec = {"holderIdentity": f"node-{number}", "leaseDurationSeconds": 4 * RENEWAL_S}
        return node(number) | {"spec": spec}

    def pod(number):
        container = {"name": "web", "image": "absent.invalid/web", "args": ["a" * PADDING_BYTES]}
        spec = {"nodeName": f"node-{number % nodes}", "containers": [container]}
        return {"metadata": {"name": f"pod-{number}"}, "spec": spec}

    plane.call("POST", PODS.replace("pods", "serviceaccounts"), {"metadata": {"name": "default"}})
    for path, make, count in ((NODES, node, nodes), (LEASES, lease, nodes), (PODS, pod, pods)):
        shares = [map(make, range(first, count, CONNECTIONS)) for first in range(CONNECTIONS)]
        with ThreadPoolExecutor(CONNECTIONS) as threads:
            list(threads.map(plane.create_all, itertools.repeat(path), shares))


class Update(NamedTuple):
    """One request. The times are those of `time.time()`."""

    began_at: float
    ended_at: float
    version: int
    """The object's new resource version, or 0 after an error."""
    error: str


def renewal(number: int) -> tuple[str, dict]:
    now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    return f"{LEASES}/node-{number}", {"spec": {"renewTime": now}}


def pod_change(number: int) -> tuple[str, dict]:
    return f"{PODS}/pod-{number}", {"metadata": {"labels": {"changed": str(time.time_ns())}}}


def update_steadily(
    plane: ControlPlane,
    patch: Callable[[int], tuple[str, dict]],
    objects: int,
    rate: float,
    seconds: float,
) -> list[Update]:
    """Patch the objects in turn, `rate` times a second. No request is repeated."""
    numbers, began_at = itertools.count(), time.time()

    def updates() -> Iterator[Update]:
        with plane.connection() as server:
            while (number := next(numbers)) < rate * seconds and time.time() < began_at + seconds:
                time.sleep(max(0, began_at + number / rate - time.time()))
                sent_at = time.time()
                response = plane.request(server, "PATCH", *patch(number % objects), METADATA)
                text = response.read()
                if response.status == 200:
                    yield Update(sent_at, time.time(), int(VERSION.search(text)[1]), "")
                else:
                    yield Update(sent_at, time.time(), 0, f"{response.status} {text.decode()}")

    with ThreadPoolExecutor(CONNECTIONS) as threads:
        return list(itertools.chain(*threads.map(list, [updates() for _ in range(CONNECTIONS)])))


class Informer:
    """Follows a resource as client-go's reflector does, but ends where that would list again."""

    def __init__(self, plane: ControlPlane, path: str) -> None:
        self._plane, self._path = plane, path
        self.version = int(plane.call("GET", f"{path}?limit=1")["metadata"]["resourceVersion"])
        self.changes: list[int] = []
        """The resource versions of the events."""
        self.error: dict | None = None

    def run(self, is_over: threading.Event) -> None:
        with self._plane.connection() as server:
            while not is_over.is_set():
                path = f"{self._path}?watch=true&allowWatchBookmarks=true&timeoutSeconds={WATCH_S}"
                path += f"&resourceVersion={self.version}"
                response = self._plane.request(server, "GET", path, None, METADATA)
                if response.status != 200:
                    self.error = json.load(response)
                    return
                for line in response:
                    if (event := json.loads(line))["type"] == "ERROR":
                        self.error = event
                        return
                    self.version = int(event["object"]["metadata"]["resourceVersion"])
                    if event["type"] != "BOOKMARK":
                        self.changes.append(self.version)
                    if is_over.is_set():
                        return
