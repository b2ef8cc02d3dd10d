"""Kubernetes' API server and controller manager, without nodes, and a client for that API."""

import json
import re
import secrets
import ssl
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPResponse, HTTPSConnection
from pathlib import Path

import trustme

from tests.compat import manual
from tests.compat.access import Access, issue_certificates, tls_options
from tests.compat.programs import LIMIT_S, addresses, environment
from tests.harness.cluster import Cluster
from tests.harness.waiting import until

LOST_CONNECTION = re.compile(r"error reading from server|connection (reset|refused)|broken pipe")
"""The API server reports these errors if a node of the store is killed during a call to it."""
STORE_FAILURE = re.compile(
    r".*(?:compact failed(?!: rpc error: code = Unavailable)|PrevKv=nil"
    r"|etcdserver: (?:permission denied|user name is empty)"
    r"|code = (?:Unimplemented|Unknown|Internal|ResourceExhausted)).*"
)
"""A compaction that is in flight on a killed node fails with Unavailable, as it does on etcd."""


def api_server_access(folder: Path, *, is_etcd: bool) -> Access:
    """The API server's certificate names a user with only the rights that Kubernetes needs."""
    compacts = "root" if is_etcd else "operator"
    commands = [
        "user add kube-apiserver --no-password",
        "role add registry",
        "role grant-permission registry --prefix readwrite /registry/",
        "role grant-permission registry readwrite compact_rev_key",
        *(f"user grant-role kube-apiserver {role}" for role in ("registry", compacts)),
    ]
    return Access(commands, issue_certificates(folder, "root", "kube-apiserver"))


def store_flags(store: Cluster, access: Access) -> list[str]:
    """Return the flags that connect the API server to the store, as the manual shows them."""
    _program, servers = manual.example("docs/etcd.md", "sh", store).split()
    if not access.is_enabled:
        return [servers]
    names = "--etcd-cafile --etcd-certfile --etcd-keyfile"
    return [*tls_options(access.tls, "kube-apiserver", names), servers.replace("http", "https")]


class ControlPlane:
    def __init__(self, programs: Path, folder: Path, store_flags: list[str]) -> None:
        self._programs, self._folder, self._store_flags = programs, folder, store_flags
        (self._address,), self._token = addresses(1), secrets.token_hex()
        self._processes: dict[str, subprocess.Popen] = {}
        self.repeated_calls = 0
        authority = trustme.CA(key_type=trustme.KeyType.RSA)
        issued = authority.issue_cert("127.0.0.1", key_type=trustme.KeyType.RSA)
        authority.cert_pem.write_to_path(folder / "ca.pem")
        issued.cert_chain_pems[0].write_to_path(folder / "server.pem")
        issued.private_key_pem.write_to_path(folder / "server.key")
        self._tls = ssl.create_default_context(cafile=folder / "ca.pem")
        (folder / "tokens").write_text(f"{self._token},tester,1,system:masters\n")
        server = {"server": f"https://{self._address}", "certificate-authority": "ca.pem"}
        kubeconfig = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (folder / "kubeconfig").write_text(json.dumps(kubeconfig))

    def restart(self, *flags: str) -> None:
        """Kill both programs, and start the API server with additional flags."""
        self.close()
        self.start_server(*flags)

    def start_server(self, *flags: str) -> None:
        host, port = self._address.split(":")
        self._start(
            "kube-apiserver",
            *self._store_flags,
            *(f"--bind-address={host}", f"--advertise-address={host}", f"--secure-port={port}"),
            *("--tls-cert-file=server.pem", "--tls-private-key-file=server.key"),
            *(f"--service-account-{each}-file=server.key" for each in ("key", "signing-key")),
            *("--service-account-issuer=test", "--token-auth-file=tokens"),
            *("--service-cluster-ip-range=198.51.100.0/24", "--endpoint-reconciler-type=none"),
            *flags,
        )
        until(lambda: self.serves("/readyz"), LIMIT_S)

    def start_controllers(self, *flags: str) -> None:
        self._start(
            "kube-controller-manager",
            *("--kubeconfig=kubeconfig", "--secure-port=0", "--kube-api-qps=100"),
            # podgc removes a pod whose deletion a killed node interrupted between its two writes.
            "--controllers=deployment,replicaset,serviceaccount,namespace,podgc",
            *flags,
        )

    def stop(self, program: str) -> None:
        process = self._processes.pop(program)
        process.kill()
        process.wait()

    def close(self) -> None:
        for program in list(self._processes):
            self.stop(program)

    def log(self, program: str = "kube-apiserver") -> str:
        return (self._folder / f"{program}.log").read_text(errors="replace")

    def call(self, method: str, path: str, body: object = None, also: int | None = None) -> dict:
        """Return the response of a call that succeeds, or that fails with the status `also`.

        A call that reached a killed node is repeated, and may then conflict with its first attempt.
        """
        accepted = {200, 201, also}
        for _attempt in range(3):
            with self._response(method, path, body) as response:
                status, text = response.status, response.read().decode()
            if status < 500 or not LOST_CONNECTION.search(text):
                break
            self.repeated_calls += 1
            accepted |= {404, 409}
        assert status in accepted, f"{method} {path}: {status} {text[:1000]}"
        return json.loads(text)

    def create_all(self, path: str, items: Iterable[object]) -> None:
        """Create objects over one connection, because a handshake costs more than a creation."""
        with self.connection() as server:
            for item in items:
                response = self.request(server, "POST", path, item)
                text = response.read()
                assert response.status == 201, text

    def serves(self, path: str) -> bool:
        with suppress(OSError), self._response("GET", path) as response:
            return response.status == 200
        return False

    def names(self, path: str) -> list[str]:
        return [item["metadata"]["name"] for item in self.call("GET", path)["items"]]

    def watch(self, path: str, version: str, count: int) -> list[dict]:
        """Return the first `count` events after a resource version, or fewer if the watch ends."""
        query = f"?watch=true&resourceVersion={version}&timeoutSeconds=60"
        with self._response("GET", path + query) as response:
            return [json.loads(line) for _, line in zip(range(count), response, strict=False)]

    def metric(self, pattern: str) -> float:
        with self._response("GET", "/metrics") as response:
            text = response.read().decode()
        return sum(map(float, re.findall(rf"^{pattern}.* (\S+)$", text, re.MULTILINE)))

    def _start(self, program: str, *flags: str) -> None:
        with (self._folder / f"{program}.log").open("ab") as log:
            options = {"cwd": self._folder, "env": environment(), "stdout": log, "stderr": log}
            self._processes[program] = subprocess.Popen(
                [self._programs / program, *flags], **options
            )

    @contextmanager
    def _response(self, method: str, path: str, body: object = None) -> Iterator[HTTPResponse]:
        with self.connection() as server:
            yield self.request(server, method, path, body)

    def connection(self) -> closing[HTTPSConnection]:
        for program, process in self._processes.items():
            assert process.poll() is None, self.log(program)[-3000:]
        return closing(HTTPSConnection(self._address, context=self._tls, timeout=LIMIT_S))

    def request(
        self, server: HTTPSConnection, method: str, path: str, body: object, accept: str = "*/*"
    ) -> HTTPResponse:
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": f"application/{kind}"}
        server.request(method, path, body and json.dumps(body), headers | {"Accept": accept})
        return server.getresponse()
