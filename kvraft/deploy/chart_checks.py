"""Refuses values of the chart that Kubernetes or a node would refuse halfway through a change."""

import re
from collections.abc import Mapping
from typing import Any, Final

from kvraft.config.table import SETTINGS, GrpcServerKind
from kvraft.config.values import ConfigError
from kvraft.deploy.kubernetes_api import Object, quantity
from kvraft.deploy.site import DeployError

Values = Mapping[str, Any]
_MACRO: Final = re.compile(
    r"@(yearly|annually|monthly|weekly|daily|midnight|hourly|every ([\d.]+[hms])+)"
)
_CRON_ITEM: Final = re.compile(r"(?:[*?]|(\w+)(?:-(\w+))?)(?:/0*[1-9]\d*)?", re.ASCII)
_CRON_FIELDS: Final = (
    (range(60), ""),
    (range(24), ""),
    (range(1, 32), ""),
    (range(1, 13), "jan feb mar apr may jun jul aug sep oct nov dec"),
    (range(7), "sun mon tue wed thu fri sat"),
)
"""The numbers and names that each field of a schedule accepts."""
_RECREATE: Final = (
    "keep the value, or run `kubectl delete statefulset kvraft --cascade=orphan` and try again"
)


def check_values(values: Values) -> None:
    """Raise DeployError if a value is invalid, although it fits the chart's schema."""
    if (limit := values.get("cpuLimit")) and quantity(limit) < quantity(values["cpu"]):
        raise DeployError(f"cpuLimit={limit} is below the request cpu={values['cpu']}; raise it")
    if (schedule := values["backup"]["schedule"]) and not _is_schedule(schedule):
        raise DeployError(
            f"backup.schedule={schedule!r} is not a schedule of a CronJob; give five fields, such "
            "as '0 3 * * *', or a macro such as @daily"
        )
    verifies_clients = values["tls"]["clientAuth"] == "optional"
    for name, text in values["settings"].items():
        read = SETTINGS[name].type.read
        try:
            value = read(text, option=f"settings.{name}") if read else text
        except ConfigError as error:
            raise DeployError(str(error)) from None
        if value and name.startswith("client_tls_") and not verifies_clients:
            raise DeployError(f"settings.{name} needs tls.clientAuth=optional")
        if value is GrpcServerKind.GRPCIO and verifies_clients:
            raise DeployError(
                f"settings.{name}={text} conflicts with tls.clientAuth=optional, because grpcio "
                "cannot make certificates optional; remove one of the values"
            )


def check_change(present: Object, values: Values) -> None:
    """Raise DeployError if the StatefulSet `present` cannot take the values."""
    pod = present["spec"]["template"]["spec"]
    volumes = {each["name"]: each for each in pod["volumes"]}
    if values["secure"] != ("peer-tls" in volumes):
        raise DeployError(
            "the value `secure` cannot change while the cluster runs, because nodes with and "
            "without TLS cannot form a quorum; see docs/kubernetes.md"
        )
    for port in ("client", "peer") if values["secure"] else ():
        secret = values["tls"][f"{port}Secret"] or f"kvraft-{port}-tls"
        if volumes[f"{port}-tls"]["secret"]["secretName"] != secret:
            raise DeployError(
                f"the value tls.{port}Secret cannot change while the cluster runs, because the "
                "old and the new pods would not trust the same CA; uninstall the release, and "
                "install it with the new value"
            )
    claim, wanted = present["spec"]["volumeClaimTemplates"][0]["spec"], values["storage"]
    if claim.get("storageClassName", "") != wanted["className"]:
        raise DeployError(f"storage.className of a StatefulSet cannot change; {_RECREATE}")
    if quantity(size := claim["resources"]["requests"]["storage"]) != quantity(wanted["size"]):
        raise DeployError(f"storage.size of a StatefulSet cannot change from {size}; {_RECREATE}")
    # While a pod is unready, the new user ID may be the correction that the pod needs.
    if present.get("status", {}).get("readyReplicas") == present["spec"]["replicas"]:
        _check_user(pod["securityContext"], values["podSecurityContext"])


def _check_user(old: Object, new: Object) -> None:
    users = {each.get("runAsUser") for each in (old, new)} - {None}
    if len(users) > 1 and old.get("fsGroup") == new.get("fsGroup"):
        raise DeployError(
            "podSecurityContext.runAsUser cannot change alone, because the new user could not read "
            "the nodes' files; change fsGroup too, so that Kubernetes gives that group access"
        )


def _is_schedule(text: str) -> bool:
    if _MACRO.fullmatch(text):
        return True
    fields = text.lower().split()
    return len(fields) == len(_CRON_FIELDS) and all(
        _is_cron_item(item, numbers, names)
        for field, (numbers, names) in zip(fields, _CRON_FIELDS, strict=True)
        for item in field.split(",")
    )


def _is_cron_item(item: str, numbers: range, names: str) -> bool:
    if not (found := _CRON_ITEM.fullmatch(item)):
        return False
    named = dict(zip(names.split(), numbers, strict=False))
    ends = [int(end) if end.isdecimal() else named.get(end, -1) for end in found.groups() if end]
    return ends == sorted(ends) and all(end in numbers for end in ends)
