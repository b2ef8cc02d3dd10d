"""Applies the rendered chart with kubectl, in the order that Argo CD's manual describes.

A sync runs phase by phase and wave by wave. The next wave starts when the objects of the present
wave are healthy. Argo CD renders every sync as an installation.
"""

import json
from itertools import groupby

import yaml

from tests.harness.waiting import until
from tests.support.containers.kubernetes_namespace import Namespace, Object

PHASES = ("PreSync", "Sync", "PostSync")
HELM_EVENTS = {
    f"{time}-{event}": f"{time.title()}Sync"
    for time in ("pre", "post")
    for event in ("install", "upgrade")
}
LIMIT_S = 600.0


def _annotation(each: Object, own: str, of_helm: str) -> str:
    notes = each["metadata"].get("annotations", {})
    return notes.get(f"argocd.argoproj.io/{own}") or notes.get(f"helm.sh/{of_helm}", "")


def hook_phases(each: Object) -> set[str]:
    """Return the phases of a hook, or an empty set for an ordinary object."""
    return {HELM_EVENTS.get(it, it) for it in _annotation(each, "hook", "hook").split(",") if it}


def _wave(each: Object) -> int:
    return int(_annotation(each, "sync-wave", "hook-weight") or 0)


def _is_healthy(kube: Namespace, each: Object) -> bool:
    if each["kind"] not in ("Job", "StatefulSet", "Deployment"):
        return True
    live = kube.get(f"{each['kind']} {each['metadata']['name']}")
    if each["kind"] == "Job":
        assert not live["status"].get("failed"), f"{each['metadata']['name']} has failed"
        return bool(live["status"].get("succeeded"))
    return live["status"].get("readyReplicas") == live["spec"]["replicas"]


def delete(kube: Namespace, objects: list[Object]) -> None:
    if objects:
        kube.run("kubectl delete --ignore-not-found -f -", yaml.safe_dump_all(objects))


def sync(kube: Namespace, values: Object, phases: tuple[str, ...] = PHASES) -> list[Object]:
    """Render and apply the chart, and return its objects."""
    rendered = kube.run("helm template kvraft deploy/chart -f -", json.dumps(values))
    objects = [each for each in yaml.safe_load_all(rendered) if each]
    for phase in phases:
        due = [each for each in objects if phase in (hook_phases(each) or {"Sync"})]
        for _, group in groupby(sorted(due, key=_wave), _wave):
            wave = sorted(group, key=lambda each: each["kind"] == "Job")
            delete(kube, [*filter(hook_phases, wave)])
            kube.run("kubectl apply -f -", yaml.safe_dump_all(wave))
            for each in reversed(wave):
                until(lambda it=each: _is_healthy(kube, it), LIMIT_S, each["metadata"]["name"])
    delete(kube, [*filter(hook_phases, objects)])
    return objects
