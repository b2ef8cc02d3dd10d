"""The hooks of the Helm chart, which run before and after each install, upgrade and rollback.

The hooks create the credentials and the volume claim for backups. Those objects are therefore not
part of the release, and Helm never stores, reverts or deletes them.
"""

import re
import time
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from functools import partial
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from kvraft.cli.admin.voters import members_told
from kvraft.cli.deploy import certificates, setup
from kvraft.cli.deploy.kubernetes_api import Api, Object
from kvraft.cli.deploy.site import (
    CLIENT_PORT,
    INITIAL_MEMBERS,
    MAX_MEMBERS,
    PEER_PORT,
    DeployError,
    Secret,
    Site,
    wait,
)
from kvraft.cli.ui.exit_status import tell

SET: Final = "statefulsets/kvraft"
NAME_LABEL: Final = "app.kubernetes.io/name"
BACKUP_CLAIM: Final = "kvraft-backups"
GONE_OR_CHANGED: Final = (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT)


class Pod(NamedTuple):
    name: str
    uid: str
    address: str
    revision: str
    is_running: bool
    is_started: bool
    is_ready: bool
    is_terminating: bool

    @classmethod
    def of(cls, pod: Object) -> "Pod":
        metadata, status = pod["metadata"], pod["status"]
        conditions = {each["type"]: each["status"] for each in status.get("conditions", ())}
        containers = {each["name"]: each for each in status.get("containerStatuses", ())}
        node = containers.get("kvraft", {})
        return cls(
            metadata["name"],
            metadata["uid"],
            status.get("podIP", ""),
            metadata["labels"].get("controller-revision-hash", ""),
            is_running="running" in node.get("state", ()),
            is_started=node.get("started", False),
            is_ready=conditions.get("Ready") == "True",
            is_terminating="deletionTimestamp" in metadata,
        )


class Kubernetes(Site):
    def __init__(self, api: Api, values: Mapping[str, Any]) -> None:
        """`values` are the values of the chart."""
        self._api, self._values = api, values
        self._given = {port: values["tls"][f"{port}Secret"] for port in certificates.PORTS}
        self.is_secure = values["secure"]
        self.issued_ports = [port for port, name in self._given.items() if not name]

    # -- Site

    def _secret_name(self, name: str) -> str:
        given = {f"{port}-tls": secret for port, secret in self._given.items()}
        return given.get(name) or f"kvraft-{name}"

    def read(self, name: str) -> Secret:
        data = self._api.get(f"secrets/{self._secret_name(name)}").get("data", {})
        # A Secret of cert-manager can also hold binary key stores, which nothing here reads.
        return {file: b64decode(text).decode(errors="replace") for file, text in data.items()}

    def write(self, name: str, secret: Secret) -> None:
        api, name, missing = self._api, self._secret_name(name), (HTTPStatus.NOT_FOUND,)
        body = {
            "metadata": {"name": name, "labels": {"app.kubernetes.io/part-of": "kvraft"}},
            "data": {file: b64encode(text.encode()).decode() for file, text in secret.items()},
        }
        if not secret:
            api.request("DELETE", f"secrets/{name}", tolerated=missing)
        elif not api.request("PUT", f"secrets/{name}", body, missing):
            api.request("POST", "secrets", body)

    def deliver(self) -> None:
        """Annotate the pods, so that the kubelet updates their secret volumes immediately.

        Otherwise the update can take a minute.
        """
        change = {"metadata": {"annotations": {"kvraft/secrets-delivered": str(time.time())}}}
        for name in ("kvraft", "kvraft-admin"):
            for pod in self._api.labelled("pods", f"{NAME_LABEL}={name}"):
                path = f"pods/{pod['metadata']['name']}"
                self._api.request("PATCH", path, change, GONE_OR_CHANGED)

    def endpoint(self, number: int) -> str:
        return f"{self._host(number)}:{CLIENT_PORT}"

    def _host(self, number: int) -> str:
        return f"kvraft-{number}.kvraft-peers.{self._api.namespace}.svc"

    def host_names(self) -> Sequence[str]:
        space = self._api.namespace
        suffixes = ("", f".{space}", f".{space}.svc", f".{space}.svc.cluster.local")
        # TLS libraries reject a wildcard before a single label, so the short names are listed.
        short = [f"kvraft-{number}.kvraft-peers" for number in range(MAX_MEMBERS)]
        wildcards = [f"*.kvraft-peers{suffix}" for suffix in suffixes[1:]]
        return [*(f"kvraft{suffix}" for suffix in suffixes), *short, *wildcards]

    def running_hosts(self) -> Sequence[str]:
        return [pod.address for pod in self._pods() if pod.is_running]

    def reload_recovery_token(self) -> None:
        for pod in self._pods():
            if pod.name == "kvraft-0" and not pod.is_terminating:
                self._replace(pod)

    # -- Hooks

    def before(self) -> None:
        """Refuse unsafe chart values, create what the pods need, and remove any surplus members."""
        present = self._api.get(SET)
        claims = self._api.labelled("persistentvolumeclaims", f"{NAME_LABEL}=kvraft")
        # Unlike Helm's event, this includes the upgrade after an installation that has failed.
        is_install = not self._api.get("services/kvraft")
        if is_install and claims and self._values["restore"]:
            raise DeployError(
                "restore=true is refused, because the namespace has claims of an earlier cluster; "
                "set restore=false to use them, or delete them to restore a backup"
            )
        self._check_change(present, has_data=bool(claims))
        if self.is_secure:
            certificates.provide(self)
            if any(self._given.values()):
                certificates.check(self.read("client-tls"), self.read("peer-tls"), self._host(0))
        self._provide_backup_claim()
        if is_install and not claims:
            setup.plan(self, "restore" if self._values["restore"] else "bootstrap")
        elif self.is_secure and not self.read("admin") and "recovery" not in self.read("setup"):
            setup.plan(self)
        if present and present["spec"]["replicas"] > self._values["replicas"]:
            self._remove_members()
        if present:  # Helm then finds the number that it applies, and reports no conflict
            self._scale(self._values["replicas"])

    def after(self) -> None:
        """Finish the setup, replace the outdated pods, and add the missing members."""
        wait(self._start_pods)
        steps = dict(self.read("setup"))
        if steps.pop("restore", None) and self._values["restore"]:
            wait(lambda: None if self._pods()[0].is_started else "kvraft-0 is starting")
            self.write("setup", steps)
            tell("the nodes wait for a backup")
            return
        setup.finish(self)
        self._remove_members()
        while self._outdated() != []:
            wait(self._replace_next_pod)
        wait(self._add_members)
        self.deliver()
        tell("all pods are up to date, and all voters are ready")

    def _check_change(self, present: Object, *, has_data: bool) -> None:
        if not self.is_secure and has_data and any(map(self.read, setup.USERS)):
            raise DeployError(
                "secure=false is refused, because the volumes hold a closed cluster, whose "
                "tokens and data would travel without TLS; set secure=true"
            )
        if not present:
            return
        spec = present["spec"]
        volumes = {each["name"]: each for each in spec["template"]["spec"]["volumes"]}
        if self.is_secure != ("peer-tls" in volumes):
            raise DeployError(
                "the value `secure` cannot change while the cluster runs, because nodes with and "
                "without TLS cannot form a quorum; see docs/kubernetes.md"
            )
        for port in certificates.PORTS if self.is_secure else ():
            if volumes[f"{port}-tls"]["secret"]["secretName"] != self._secret_name(f"{port}-tls"):
                raise DeployError(
                    f"the value tls.{port}Secret cannot change while the cluster runs, because the "
                    "old and the new pods would not trust the same CA; uninstall the release, and "
                    "install it with the new value"
                )
        claim, wanted = spec["volumeClaimTemplates"][0]["spec"], self._values["storage"]
        if claim.get("storageClassName", "") != wanted["className"]:
            raise DeployError("Kubernetes cannot change storage.className of a StatefulSet")

    def _provide_backup_claim(self) -> None:
        backup = self._values["backup"]
        if backup["schedule"] and not self._api.get(f"persistentvolumeclaims/{BACKUP_CLAIM}"):
            spec = {
                "accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": backup["size"]}},
                "storageClassName": self._values["storage"]["className"] or None,
            }
            metadata = {"name": BACKUP_CLAIM, "labels": {"app.kubernetes.io/part-of": "kvraft"}}
            body = {"metadata": metadata, "spec": spec}
            self._api.request("POST", "persistentvolumeclaims", body)

    # -- Pods

    def _pods(self) -> list[Pod]:
        selector = f"{NAME_LABEL}=kvraft,statefulset.kubernetes.io/pod-name"
        return sorted(map(Pod.of, self._api.labelled("pods", selector)))

    def _outdated(self) -> list[Pod] | None:
        """Return the outdated pods, or None until Kubernetes has seen the latest template."""
        present = self._api.request("GET", SET)
        status = present["status"]
        if status.get("observedGeneration") != present["metadata"]["generation"]:
            return None
        return [pod for pod in self._pods() if pod.revision != status["updateRevision"]]

    def _replace(self, pod: Pod) -> bool:
        """Try to stop a pod so that Kubernetes recreates it, and return whether that succeeded.

        A ready pod is evicted rather than deleted. The disruption budget then prevents a concurrent
        node drain from stopping a second pod.
        """
        path, options = f"pods/{pod.name}", {"preconditions": {"uid": pod.uid}}
        if pod.is_ready:
            kind = {"apiVersion": "policy/v1", "kind": "Eviction"}
            eviction = {**kind, "metadata": {"name": pod.name}, "deleteOptions": options}
            refusals = (*GONE_OR_CHANGED, HTTPStatus.TOO_MANY_REQUESTS)
            done = self._api.request("POST", f"{path}/eviction", eviction, refusals)
        else:
            done = self._api.request("DELETE", path, options, GONE_OR_CHANGED)
        if done:
            tell(f"replacing {pod.name}")
        elif pod.is_ready and "recovery" not in self.read("setup"):
            self._add_members()  # pods that are not members are unready, and exhaust the budget
        return bool(done)

    def _start_pods(self) -> str | None:
        """Replace the outdated pods whose node does not run, and await the initial members."""
        outdated = self._outdated()
        if outdated is None:
            return "Kubernetes has not processed the change of the StatefulSet"
        for pod in outdated:
            if not pod.is_running and not pod.is_terminating:
                self._replace(pod)
        running = {pod.name for pod in self._pods() if pod.is_running and not pod.is_terminating}
        missing = sorted({f"kvraft-{number}" for number in range(INITIAL_MEMBERS)} - running)
        return f"these pods do not run: {', '.join(missing)}" if missing else None

    def _replace_next_pod(self) -> str | None:
        """Replace an outdated pod if all other voters are healthy, or return the obstacle."""
        self._start_pods()
        if stopping := [pod.name for pod in self._pods() if pod.is_terminating]:
            return f"{stopping[0]} is terminating"
        outdated = self._outdated()
        if not outdated:
            return None
        pod = min(outdated, key=lambda each: each.is_ready)
        if obstacle := self.voter_problem(self._values["replicas"], pod.name):
            return obstacle
        return None if self._replace(pod) else f"the disruption budget protects {pod.name}"

    # -- Members

    def _scale(self, replicas: int) -> None:
        self._api.request("PATCH", f"{SET}/scale", {"spec": {"replicas": replicas}})

    def _members(self) -> list[int]:
        """Return the numbers of the members' pods, in descending order. This needs no quorum."""
        found: list[str] = []

        def obstacle() -> str | None:
            nodes = self.statuses(INITIAL_MEMBERS)
            if all(node.access_denied for node in nodes):
                raise DeployError(
                    "the cluster refuses the token in the Secret kvraft-admin; put a valid token "
                    "there, or delete the Secret to have it replaced, and run `helm upgrade` again"
                )
            informed = members_told(node for node in nodes if node.cluster_id)
            if informed is None:
                return "no node that responds has the data of a cluster"
            found.extend((*informed.voters, *informed.learners))
            return None

        wait(obstacle)
        if strangers := [name for name in found if not re.fullmatch(r"kvraft-\d+", name)]:
            raise DeployError(f"these members are no pods of the chart: {', '.join(strangers)}")
        return sorted((int(name.removeprefix("kvraft-")) for name in found), reverse=True)

    def _remove_members(self) -> None:
        """Remove the members beyond `replicas`.

        Each pod is stopped before its member is removed, so that its clients switch to other nodes.
        """
        for number in self._members():
            if number < self._values["replicas"]:
                break
            name = f"kvraft-{number}"
            if self._api.request("GET", SET)["spec"]["replicas"] < number:
                self._scale(number)  # the other voters must run
            wait(partial(self.voter_problem, number, name))
            self._scale(number)
            wait(partial(self._remove_stopped_member, name))

    def _remove_stopped_member(self, name: str) -> str | None:
        if self._api.get(f"pods/{name}"):
            return f"{name} is terminating"
        with self.connect() as kv:
            kv.remove_member(name, allow_removed=True)
        tell(f"{name} is no longer a member; its claim is kept")
        return None

    def _add_members(self) -> str | None:
        names = [f"kvraft-{number}" for number in range(self._values["replicas"])]
        with self.connect() as kv:
            members = {each.name: each for each in kv.members()}
            new = {it: f"{it}.kvraft-peers:{PEER_PORT}" for it in names if it not in members}
            if new:
                kv.add_members(new)
                return f"{', '.join(new)} will join"
        for each in members.values():
            if each.is_learner:
                return f"{each.name} waits for {each.waits_for or 'its promotion'}"
        unready = set(names) - {pod.name for pod in self._pods() if pod.is_ready}
        return f"{min(unready)} is not ready" if unready else self.voter_problem(len(names))
