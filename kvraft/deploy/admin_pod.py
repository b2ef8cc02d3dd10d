"""The process of the chart's admin pod, which finishes the setup and renews the certificates.

The setup runs here, because deployment tools may delay a hook until all pods are ready. Those pods
include applications that need the store.
"""

import logging
import time
from collections.abc import Callable
from threading import Thread
from typing import Final, NoReturn

from kvraft.deploy import renewal
from kvraft.deploy.kubernetes import Kubernetes
from kvraft.deploy.site import DeployError
from kvraft_client.errors import KvraftError

logger = logging.getLogger(__name__)

POLL_S: Final = 5.0
"""A hook can plan a setup while this pod runs, to replace the administrator's lost token."""


def run(make_site: Callable[[], Kubernetes]) -> NoReturn:
    """Run until the pod stops. Each attempt gets a new site, as in `renewal.run`."""
    # The renewal must not wait for the setup, which cannot finish with expired certificates.
    renewing = Thread(target=renewal.run, args=(make_site,), daemon=True)
    if is_secure := make_site().is_secure:
        renewing.start()
    while renewing.is_alive() or not is_secure:
        try:
            make_site().finish_setup()
        except (DeployError, KvraftError, OSError) as error:
            logger.warning("error: %s; retrying in %g s", error, POLL_S)
        time.sleep(POLL_S)
    raise DeployError("the renewal of certificates has crashed, so this container restarts")
