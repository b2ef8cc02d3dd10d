"""Creates, binds and expands the volume claim for scheduled backups.

The admin pod mounts this claim, and could not start while the claim is unbound. The hook `before`
therefore binds the claim first, and fails if it cannot.
"""

from collections.abc import Mapping
from typing import Any, Final

from kvraft.cli.deploy.kubernetes_api import Api, quantity
from kvraft.cli.deploy.site import DeployError, wait
from kvraft.cli.ui.exit_status import print_stderr

NAME: Final = "kvraft-backups"
CLAIM: Final = f"persistentvolumeclaims/{NAME}"
CONSUMER: Final = "replicasets/kvraft-backup-volume/scale"
"""Its pod mounts the claim, because most storage classes bind a claim only for a scheduled pod."""
BIND_S: Final = 120.0
"""Shorter than Helm's default timeout, so that Helm shows the reason of a failure."""
_START_AGAIN: Final = f"delete the unbound claim with `kubectl delete pvc {NAME}`, and try again"


def provide(api: Api, values: Mapping[str, Any]) -> None:
    """Provide a bound claim if the chart's values schedule backups, or raise DeployError."""
    if not values["backup"]["schedule"]:
        return
    size = values["backup"]["size"]
    request = {"resources": {"requests": {"storage": size}}}
    if not (claim := api.get(CLAIM)):
        kind = values["storage"]["className"] or None
        body = {
            "metadata": {"name": NAME, "labels": {"app.kubernetes.io/part-of": "kvraft"}},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": kind, **request},
        }
        claim = api.request("POST", "persistentvolumeclaims", body)
    present, phase = claim["spec"]["resources"]["requests"]["storage"], claim["status"]["phase"]
    growth = quantity(size) - quantity(present)
    if "deletionTimestamp" in claim["metadata"] or phase == "Lost":
        raise DeployError(
            f"the claim {NAME} is being deleted, or has lost its volume; upgrade with an empty "
            "backup.schedule, delete the claim, and set the schedule again"
        )
    if phase != "Bound":
        if growth:
            raise DeployError(f"backup.size cannot change from {present} to {size}; {_START_AGAIN}")
        _bind(api)
    elif growth > 0:
        try:
            api.request("PATCH", CLAIM, {"spec": request})
        except DeployError as error:
            raise DeployError(
                f"cannot expand the claim {NAME} to {size}: {error}; set backup.size={present}"
            ) from error
    elif growth < 0:  # not refused, so that a rollback works after an expansion
        print_stderr(f"the claim {NAME} keeps its size of {present}, because volumes cannot shrink")


def _bind(api: Api) -> None:
    def obstacle() -> str | None:
        is_bound = api.request("GET", CLAIM)["status"]["phase"] == "Bound"
        return None if is_bound else f"the claim {NAME} is not bound"

    api.request("PATCH", CONSUMER, {"spec": {"replicas": 1}})
    try:
        wait(obstacle, BIND_S)
    except DeployError as error:
        raise DeployError(
            f"{error}; `kubectl get events` shows why. To correct backup.size, {_START_AGAIN}"
        ) from error
    finally:
        api.request("PATCH", CONSUMER, {"spec": {"replicas": 0}})
