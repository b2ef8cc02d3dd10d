"""A minimal client of the Kubernetes API, for a pod with a service account."""

import json
import os
import ssl
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, Final

from kvraft.cli.deploy.site import DeployError

Object = dict[str, Any]
ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
TIMEOUT_S: Final = 30.0


class Api:
    """Requests for the objects of this pod's namespace. A path looks like `pods/kvraft-0`."""

    def __init__(self) -> None:
        self.namespace = (ACCOUNT / "namespace").read_text()
        self._context = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")

    def get(self, path: str) -> Object:
        """Return an object, or an empty dictionary if it does not exist."""
        return self.request("GET", path, tolerated=(HTTPStatus.NOT_FOUND,))

    def labelled(self, kind: str, selector: str) -> list[Object]:
        return list(self.request("GET", f"{kind}?labelSelector={selector}")["items"])

    def request(
        self, method: str, path: str, body: Object | None = None, tolerated: tuple[int, ...] = ()
    ) -> Object:
        """Return the response, or an empty dictionary if its status is one of `tolerated`."""
        group = "apis/apps/v1" if path.startswith("statefulsets") else "api/v1"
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
            text = response.read().decode()
        except ssl.SSLCertVerificationError as error:
            raise DeployError(
                f"cannot verify the Kubernetes API at {host}:{port}: {error.verify_message} Set "
                "the value apiServer to an address that its certificate names"
            ) from error
        except (OSError, HTTPException) as error:
            raise DeployError(f"cannot reach the Kubernetes API: {error}") from error
        finally:
            connection.close()
        if response.status in tolerated:
            return {}
        if response.status >= HTTPStatus.MULTIPLE_CHOICES:
            raise DeployError(f"Kubernetes has refused {method} {path}: {text}")
        return dict(json.loads(text))
