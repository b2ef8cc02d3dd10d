"""The loop in which the admin container renews the nodes' certificates.

The renewal reads and writes only secrets, so it also works when expired certificates keep the nodes
from forming a quorum.
"""

import logging
import time
from collections.abc import Callable
from typing import Final, NoReturn

from kvraft.deploy import certificates
from kvraft.deploy.site import DeployError, Site

logger = logging.getLogger(__name__)

POLL_S: Final = 10.0
"""Allows several attempts in the last third of the shortest lifetime. The loop polls, because one
long sleep would miss a suspended machine, a corrected clock or a restored secret.
"""


def run(make_site: Callable[[], Site], sleep: Callable[[float], None] = time.sleep) -> NoReturn:
    """Renew the certificates whenever they are due. A failed attempt is logged and repeated.

    Each attempt gets a new site, because the CA of the Kubernetes API can change over the years.
    """
    shown: list[str] = []
    while True:
        try:
            site = make_site()
            certificates.renew_due(site)
            lines = certificates.expiry_warnings(site)
        except (DeployError, OSError) as error:
            lines = [f"error: cannot renew certificates: {error}; retrying every {POLL_S:g} s"]
        for line in lines:
            if line not in shown:
                logger.warning("%s", line)
        shown = lines
        sleep(POLL_S)
