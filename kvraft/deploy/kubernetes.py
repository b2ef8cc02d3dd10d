"""The hooks of the Helm chart, which run before and after each install, upgrade and rollback.

The hooks create the credentials and the volume claim for backups. Those objects are therefore not
part of the release, and Helm never stores, reverts or deletes them. The hook `before` plans the
setup, the admin pod carries it out, and the hook `after` waits for the result.
"""

import logging
import re
import time
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from functools import partial
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from kvraft.deploy import backup_claim, certificates, chart_checks, setup
from kvraft.deploy.kubernetes_api import Api, Object
from kvraft.deploy.site import (
    CLIENT_PORT,
    INITIAL_MEMBERS,
    MAX_MEMBERS,
    PEER_PORT,
    DeployError,
    Secret,
    Site,
    wait,
)
from kvraft.deploy.voters import best_informed

logger = logging.getLogger(__name__)

SET: Final = "statefulsets/kvraft"
NAME_LABEL: Final = "app.kubernetes.io/name"
NODES: Final = tuple(f"kvraft-{number}" for number in range(MAX_MEMBERS))
"""The pods that the chart's roles name."""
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
    def of(cls, pod: Object) -> Pod:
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


def _secret_object(name: str, secret: Secret) -> Object:
    return {
        "metadata": {"name": name, "labels": {"app.kubernetes.io/part-of": "kvraft"}},
        "data": {file: b64encode(text.encode()).decode() for file, text in secret.items()},
    }


def _is_observed(workload: Object) -> bool:
    """Return whether a workload exists, and its status describes its latest change."""
    observed = workload.get("status", {}).get("observedGeneration")
    return bool(workload) and observed == workload["metadata"]["generation"]


class Kubernetes(Site):
    def __init__(self, api: Api, values: Mapping[str, Any]) -> None:
        """`values` are the values of the chart."""
        self._api, self._values = api, values
        self._given = {port: values["tls"][f"{port}Secret"] for port in certificates.PORTS}
        self.is_secure = values["secure"]
        self.issued_ports = [port for port, name in self._given.items() if not name]
        self.certificate_lifetime_s = values["tls"]["lifetimeSeconds"]

    # -- Site

    def _secret_name(self, name: str) -> str:
        given = {f"{port}-tls": secret for port, secret in self._given.items()}
        return given.get(name) or f"kvraft-{name}"

    def read(self, name: str) -> Secret:
        return self._read_secret(self._secret_name(name))

    def _read_secret(self, name: str) -> Secret:
        data = self._api.get(f"secrets/{name}").get("data", {})
        # A Secret of cert-manager can also hold binary key stores, which nothing here reads.
        return {file: b64decode(text).decode(errors="replace") for file, text in data.items()}

    def write(self, name: str, secret: Secret) -> None:
        api, name = self._api, self._secret_name(name)
        body = _secret_object(name, secret)
        if not secret:
            api.request("DELETE", f"secrets/{name}", tolerated=(HTTPStatus.NOT_FOUND,))
        elif present := api.get(f"secrets/{name}"):
            # Other tools annotate Secrets, for example to copy the CA into further namespaces.
            present["metadata"].pop("resourceVersion", None)  # so that the request can be repeated
            api.request("PUT", f"secrets/{name}", present | {"data": body["data"]})
        else:
            api.request("POST", "secrets", body)

    def deliver(self) -> None:
        self._deliver_to([pod.name for pod in self._pods()])

    def _deliver_to_admin(self) -> None:
        """Only a hook may do this, because no role can name the pod of a Deployment."""
        pods = self._api.labelled("pods", f"{NAME_LABEL}=kvraft-admin")
        self._deliver_to([pod["metadata"]["name"] for pod in pods])

    def _deliver_to(self, pods: Sequence[str]) -> None:
        """Annotate the pods, so that the kubelet updates their secret volumes immediately.

        Otherwise the update can take a minute.
        """
        change = {"metadata": {"annotations": {"kvraft/secrets-delivered": str(time.time())}}}
        for name in pods:
            self._api.request("PATCH", f"pods/{name}", change, GONE_OR_CHANGED)

    def endpoint(self, number: int) -> str:
        return f"{self._host(number)}:{CLIENT_PORT}"

    def _host(self, number: int) -> str:
        return f"kvraft-{number}.kvraft-peers.{self._api.namespace}.svc"

    def host_names(self) -> Sequence[str]:
        space = self._api.namespace
        suffixes = ("", f".{space}", f".{space}.svc", f".{space}.svc.cluster.local")
        # TLS libraries reject a wildcard before a single label, so the short names are listed.
        short = [f"{name}.kvraft-peers" for name in NODES]
        wildcards = [f"*.kvraft-peers{suffix}" for suffix in suffixes[1:]]
        extra = self._values.get("extraHosts", ())
        return [*(f"kvraft{suffix}" for suffix in suffixes), *short, *wildcards, *extra]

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
        # Helm's event cannot tell: an upgrade can follow a failed installation, and Argo CD renders
        # every sync as an installation.
        is_install = not present and not self._api.get("services/kvraft")
        steps = self.read("setup")
        has_members = bool(present) and not steps.keys() & {"bootstrap", "restore"}
        shrinks = has_members and present["spec"]["replicas"] > self._values["replicas"]
        lacks_token = self.is_secure and not self.read("admin")

        chart_checks.check_values(self._values)
        if claims:
            self._check_claims(is_install=is_install)
        if present:
            chart_checks.check_change(present, self._values)
            self._check_order(present)
        if shrinks and lacks_token:
            raise DeployError(
                "cannot remove members without the administrator's token; upgrade with "
                f"replicas={present['spec']['replicas']} first, which replaces the token"
            )
        wait(self._missing_secret)
        self._check_users_ca()

        backup_claim.provide(self._api, self._values)
        if self.is_secure:
            self._provide_secrets()
        if is_install and not claims:
            setup.plan(self, "restore" if self._values["restore"] else "bootstrap")
        elif lacks_token and "recovery" not in steps:
            setup.plan(self)
        if shrinks:
            self._remove_members()
        if present:  # Helm then finds the number that it applies, and reports no conflict
            self._scale(self._values["replicas"])

    def finish_setup(self) -> None:
        """In the admin pod: carry out the setup that the hook `before` has planned, if any."""
        if self.read("setup"):
            # Pods of a failed installation may have values with which they cannot start.
            wait(lambda: self._start_pods() or self._starting_pod(INITIAL_MEMBERS))
            setup.finish(self)

    def after(self) -> None:
        """Await the setup, replace the outdated pods, and add the missing members."""
        self._check_order(self._api.get(SET))
        wait(self._start_pods)
        if self._values["restore"] and "restore" in self.read("setup"):
            wait(partial(self._starting_pod, 1))
            logger.info("the nodes wait for a backup")
            return
        wait(self._unfinished_setup)
        self._deliver_to_admin()
        self._remove_members()
        while self._outdated() != []:
            wait(self._replace_next_pod)
        wait(self._add_members)
        wait(self._unready_admin)
        self.deliver()
        logger.info("all pods are up to date, and all voters are ready")

    def _check_claims(self, *, is_install: bool) -> None:
        if is_install and self._values["restore"]:
            raise DeployError(
                "restore=true is refused, because the namespace has claims of an earlier cluster; "
                "set restore=false to use them, or delete them to restore a backup"
            )
        if not self.is_secure and any(map(self.read, setup.USERS)):
            raise DeployError(
                "secure=false is refused, because the volumes hold a closed cluster, whose "
                "tokens and data would travel without TLS; set secure=true"
            )

    def _check_order(self, present: Object) -> None:
        """Refuse a StatefulSet that was created before the hook `before` had created any Secret."""
        if not present or not self.is_secure or present.get("status", {}).get("readyReplicas"):
            return
        if not any(map(self.read, ("setup", *setup.USERS, "client-ca", "peer-ca"))):
            raise DeployError(
                "the StatefulSet exists without the chart's Secrets, as after `helm template | "
                "kubectl apply`, which ignores the order of hooks; delete the chart's objects, and "
                "install with Helm or with the plain manifest deploy/kubernetes.yaml"
            )

    def _missing_secret(self) -> str | None:
        """Name a Secret of the user that an issuer such as cert-manager has yet to fill."""
        needed = {self._values["tls"].get("clientCaSecret"): "ca.crt"}
        needed |= dict.fromkeys(self._given.values(), "tls.crt")
        for name, file in needed.items():
            if name and not self._read_secret(name).get(file):
                return f"the Secret {name} does not exist, or lacks {file}"
        return None

    def _check_users_ca(self) -> None:
        if name := self._values["tls"].get("clientCaSecret"):
            users = self._read_secret(name)
            certificates.check_users_ca(users, self.read("peer-tls"))
            if self._values["tls"].get("clientCrl"):
                certificates.check_revocation_lists(users)

    def _provide_secrets(self) -> None:
        certificates.provide(self)
        if any(self._given.values()):
            certificates.check(self.read("client-tls"), self.read("peer-tls"), self._host(0))
        # The admin pod only fills these, because a role cannot limit a creation to certain names.
        for name in map(self._secret_name, setup.USERS):
            if not self._api.get(f"secrets/{name}"):
                self._api.request("POST", "secrets", _secret_object(name, {}))

    def _unfinished_setup(self) -> str | None:
        if not (steps := self.read("setup")):
            return None
        if "retired" in steps:  # pods that are not members would prevent the eviction of kvraft-0
            self._add_members()
        return self._unready_admin() or "the setup runs; see `kubectl logs deploy/kvraft-admin`"

    # -- Pods

    def _pods(self) -> list[Pod]:
        selector = f"{NAME_LABEL}=kvraft,statefulset.kubernetes.io/pod-name"
        pods = map(Pod.of, self._api.labelled("pods", selector))
        return sorted(pod for pod in pods if pod.name in NODES)

    def _starting_pod(self, count: int) -> str | None:
        starting = {*NODES[:count]} - {pod.name for pod in self._pods() if pod.is_started}
        return f"{min(starting)} is starting" if starting else None

    def _unready_admin(self) -> str | None:
        admin = self._api.get("deployments/kvraft-admin")
        status = admin.get("status", {})
        if _is_observed(admin) and status.get("updatedReplicas") and status.get("readyReplicas"):
            return None
        return "the pod of the Deployment kvraft-admin does not run"

    def _outdated(self) -> list[Pod] | None:
        """Return the outdated pods, or None until Kubernetes has seen the latest template."""
        present = self._api.get(SET)
        if not _is_observed(present):
            return None
        return [pod for pod in self._pods() if pod.revision != present["status"]["updateRevision"]]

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
            logger.info("replacing %s", pod.name)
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
        missing = sorted({*NODES[:INITIAL_MEMBERS]} - running)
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
        if self._replace(pod):
            return None
        if pod.is_ready:
            self._add_members()  # pods that are not members are unready, and exhaust the budget
        return f"the disruption budget protects {pod.name}"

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
            informed = best_informed(node for node in nodes if node.cluster_id)
            if informed is None:
                return "no node that responds has the data of a cluster"
            found.extend((*informed.voters, *informed.learners))
            return None

        wait(obstacle)
        if outsiders := [name for name in found if not re.fullmatch(r"kvraft-\d+", name)]:
            raise DeployError(f"these members are no pods of the chart: {', '.join(outsiders)}")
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
        logger.info("%s is no longer a member; its claim is kept", name)
        return None

    def _add_members(self) -> str | None:
        names = NODES[: self._values["replicas"]]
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
