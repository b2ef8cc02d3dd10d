"""A minimal client of the Kubernetes API, for a pod with a service account."""

import json
import logging
import os
import re
import ssl
import time
from decimal import Decimal
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, Final

from kvraft.deploy.site import POLL_S, DeployError

logger = logging.getLogger(__name__)

Object = dict[str, Any]
ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
TIMEOUT_S: Final = 30.0
RETRY_S: Final = 120.0
"""For how long a request is repeated, which allows the API server to restart."""
_APPS: Final = ("statefulsets", "deployments", "replicasets")
_DENIED: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
_ALWAYS_READABLE: Final = "secrets/kvraft-setup"
"""Each of the chart's accounts may read this object."""
_UNITS: Final = {
    "m": Decimal("0.001"),
    **{unit: Decimal(1000**power) for power, unit in enumerate(("", *"kMGTPE"))},
    **{f"{unit}i": Decimal(1024**power) for power, unit in enumerate("KMGTPE", 1)},
}


def quantity(value: str | float) -> Decimal:
    """Convert a Kubernetes quantity, which the API may have rewritten with another unit."""
    number = re.sub(r"[A-Za-z]+$", "", str(value))
    return Decimal(number) * _UNITS[str(value).removeprefix(number)]


class _TransientError(DeployError):
    """A request has failed, but may succeed when it is repeated."""


class Api:
    """Requests for the objects of this pod's namespace. A path looks like `pods/kvraft-0`."""

    def __init__(self) -> None:
        self.namespace = (ACCOUNT / "namespace").read_text()
        self._context = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
        # The CAs of older clusters lack key identifiers or a key usage, which kubectl accepts.
        self._context.verify_flags &= ~ssl.VERIFY_X509_STRICT

    def get(self, path: str) -> Object:
        """Return an object, or an empty dictionary if it does not exist."""
        return self.request("GET", path, tolerated=(HTTPStatus.NOT_FOUND,))

    def labelled(self, kind: str, selector: str) -> list[Object]:
        return list(self.request("GET", f"{kind}?labelSelector={selector}")["items"])

    def request(
        self, method: str, path: str, body: Object | None = None, tolerated: tuple[int, ...] = ()
    ) -> Object:
        """Return the response, or an empty dictionary if its status is one of `tolerated`.

        The request is repeated after a transient error, so it must be safe to repeat.
        """
        end, shown = time.monotonic() + RETRY_S, None
        while True:
            try:
                status, text = self._send(method, path, body)
                if status in tolerated:
                    return {}
                if shown and body and (method, status) == ("POST", HTTPStatus.CONFLICT):
                    # An earlier attempt has created the object, but its response was lost.
                    return self.request("GET", f"{path}/{body['metadata']['name']}")
                self._check(status, f"Kubernetes has refused {method} {path}: {text}")
                return dict(json.loads(text))
            except _TransientError as error:
                if time.monotonic() >= end:
                    raise DeployError(f"gave up after {RETRY_S:g} s: {error}") from error
                if str(error) != shown:
                    logger.warning("retrying: %s", error)
                shown = str(error)
            time.sleep(POLL_S)

    def _check(self, status: int, refusal: str) -> None:
        if status in _DENIED and self._send("GET", _ALWAYS_READABLE)[0] in _DENIED:
            # This is transient for a new role, and while a restarted API server loads the roles.
            raise _TransientError(
                "this pod's account has no rights. Helm deletes a hook's account when --timeout "
                "expires; in that case, the lines above show what the hook waited for"
            )
        if status == HTTPStatus.TOO_MANY_REQUESTS or status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            raise _TransientError(refusal)
        if status >= HTTPStatus.MULTIPLE_CHOICES:
            raise DeployError(refusal)

    def _send(self, method: str, path: str, body: Object | None = None) -> tuple[int, str]:
        group = "apis/apps/v1" if path.startswith(_APPS) else "api/v1"
        headers = {
            "Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}",
            "Content-Type": f"application/{'merge-patch+' if method == 'PATCH' else ''}json",
        }
        host, port = (os.environ[f"KUBERNETES_SERVICE_{each}"] for each in ("HOST", "PORT"))
        connection = HTTPSConnection(host, int(port), timeout=TIMEOUT_S, context=self._context)
        try:
            url = f"/{group}/namespaces/{self.namespace}/{path}"
            connection.request(method, url, json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except ssl.SSLCertVerificationError as error:
            raise DeployError(
                f"cannot verify the Kubernetes API at {host}:{port}: {error.verify_message} Set "
                "the value apiServer to an address that its certificate names"
            ) from error
        except (OSError, HTTPException) as error:
            raise _TransientError(f"cannot reach the Kubernetes API: {error}") from error
        finally:
            connection.close()
