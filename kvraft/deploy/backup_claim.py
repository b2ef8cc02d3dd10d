"""Creates, binds and expands the volume claims for scheduled backups and for the archive.

The admin pod mounts the claim for backups, and could not start while it is unbound. The hook
`before` therefore binds that claim first, and fails if it cannot.
"""

import logging
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from kvraft.deploy.kubernetes_api import Api, quantity
from kvraft.deploy.site import DeployError, wait

logger = logging.getLogger(__name__)

CONSUMER: Final = "replicasets/kvraft-backup-volume/scale"
"""Its pod mounts the claim, because most storage classes bind a claim only for a scheduled pod."""
BIND_S: Final = 120.0
"""Shorter than Helm's default timeout, so that Helm shows the reason of a failure."""


class _Claim(NamedTuple):
    name: str
    value: str
    """The chart's value that has the claim's settings."""
    switch: str
    """The setting of that value which switches the claim's use off."""

    @property
    def path(self) -> str:
        return f"persistentvolumeclaims/{self.name}"

    @property
    def start_again(self) -> str:
        return f"delete the unbound claim with `kubectl delete pvc {self.name}`, and try again"


_BACKUPS: Final = _Claim("kvraft-backups", "backup", "an empty backup.schedule")
_ARCHIVE: Final = _Claim("kvraft-archive", "archive", "archive.enabled=false")


def provide(api: Api, values: Mapping[str, Any]) -> None:
    """Provide the claims that the chart's values need, or raise DeployError."""
    backup, archive, kind = values["backup"], values["archive"], values["storage"]["className"]
    if backup["schedule"] and not _provide(api, _BACKUPS, backup["size"], kind):
        _bind(api)
    if archive["enabled"]:  # the archiver's pod binds it, and no other pod waits for that
        _provide(api, _ARCHIVE, archive["size"], archive["className"] or kind)


def _provide(api: Api, wanted: _Claim, size: str, kind: str) -> bool:
    """Create or expand a claim, and return whether it is bound."""
    name, value, request = wanted.name, wanted.value, {"resources": {"requests": {"storage": size}}}
    if not (claim := api.get(wanted.path)):
        body = {
            "metadata": {"name": name, "labels": {"app.kubernetes.io/part-of": "kvraft"}},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": kind or None, **request},
        }
        claim = api.request("POST", "persistentvolumeclaims", body)
    present, phase = claim["spec"]["resources"]["requests"]["storage"], claim["status"]["phase"]
    growth = quantity(size) - quantity(present)
    if "deletionTimestamp" in claim["metadata"] or phase == "Lost":
        raise DeployError(
            f"the claim {name} is being deleted, or has lost its volume; upgrade with "
            f"{wanted.switch}, delete the claim, and set the value again"
        )
    if phase != "Bound":
        if growth:
            raise DeployError(
                f"{value}.size cannot change from {present} to {size}; {wanted.start_again}"
            )
        return False
    if growth > 0:
        try:
            api.request("PATCH", wanted.path, {"spec": request})
        except DeployError as error:
            raise DeployError(
                f"cannot expand the claim {name} to {size}: {error}; set {value}.size={present}"
            ) from error
    elif growth < 0:  # not refused, so that a rollback works after an expansion
        logger.info(
            "the claim %s keeps its size of %s, because volumes cannot shrink", name, present
        )
    return True


def _bind(api: Api) -> None:
    def obstacle() -> str | None:
        is_bound = api.request("GET", _BACKUPS.path)["status"]["phase"] == "Bound"
        return None if is_bound else f"the claim {_BACKUPS.name} is not bound"

    api.request("PATCH", CONSUMER, {"spec": {"replicas": 1}})
    try:
        wait(obstacle, BIND_S)
    except DeployError as error:
        raise DeployError(
            f"{error}; `kubectl get events` shows why. To correct backup.size, "
            f"{_BACKUPS.start_again}"
        ) from error
    finally:
        api.request("PATCH", CONSUMER, {"spec": {"replicas": 0}})
