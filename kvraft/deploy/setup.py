"""Bootstraps a cluster, enables access control, and rotates the tokens that this setup creates.

The secret `setup` has one file for each remaining step, so an interrupted setup can be repeated,
and a finished one does nothing. The file `bootstrap` permits one bootstrap. The file `restore`
makes the setup wait until the first node has restored a backup. The file `recovery` holds the
first node's recovery token, with which the setup creates the users. That file is then renamed to
`retired`, and deleted once the node no longer accepts the token.
"""

import logging
import os
from pathlib import Path
from typing import Final, Literal

from kvraft.deploy.site import STATUS_S, Site, wait
from kvraft.deploy.voters import certificate_problem
from kvraft.formats.tokens import new_token
from kvraft_client import Client
from kvraft_client.errors import InvalidRequest, Unauthenticated

logger = logging.getLogger(__name__)

USERS: Final = {"admin": "kvraft-admin", "backup": "kvraft-backup"}
"""Maps the name of each token secret to the user that owns the token."""
ROLES: Final = {"admin": "admin", "backup": "kvraft-backup"}
LABEL: Final = "kvraft-deploy"
"""The label of the tokens that the setup creates. A rotation revokes only these tokens."""


def plan(site: Site, start: Literal["bootstrap", "restore"] | None = None) -> None:
    """Record the pending setup steps in the secret `setup`.

    `start` says whether a new cluster is bootstrapped or restored from a backup. A secure cluster
    also gets a recovery token, with which `finish` creates the administrator.
    """
    steps: dict[str, str] = {start: "once"} if start else {}
    if site.is_secure:
        steps["recovery"] = site.read("setup").get("recovery") or new_token()
    site.write("setup", steps)


def finish(site: Site) -> None:
    """Do what `plan` has recorded. Afterwards, no node accepts the recovery token."""
    steps = dict(site.read("setup"))
    token = steps.get("recovery")
    if token:
        _await_recovery_token(site, token, is_accepted=True)
    if steps.pop("bootstrap", None):
        wait(lambda: _bootstrap(site, token))
        site.write("setup", steps)
    if steps.pop("restore", None):
        wait(lambda: None if _has_data(site, token) else "the nodes wait for a backup")
        site.write("setup", steps)
    if token:
        wait(lambda: _create_users(site, token))
        wait(lambda: _switch_on(site, token))
        site.write("setup", steps := {"retired": token})
        site.deliver()
    if "retired" in steps:
        _await_recovery_token(site, steps["retired"], is_accepted=False)
        site.write("setup", {})
        logger.info("access control is on, and the recovery token is no longer valid")


def rotate_token(site: Site, name: str) -> None:
    """Replace the token in the secret `name`, and revoke the tokens that it held before."""
    with site.connect() as kv:
        kept = _store_token(site, kv, name)
    token, own_file = site.read(name)["token"], os.environ.get("KVRAFT_TOKEN_FILE")

    def obstacle() -> str | None:
        is_stale = name == "admin" and own_file and Path(own_file).read_text() != token
        return "this container has not received the new token yet" if is_stale else None

    wait(obstacle)
    with site.connect() as kv:
        _revoke_others(kv, name, kept)


def _revoke_others(kv: Client, name: str, kept: int) -> None:
    """Revoke the tokens that were issued for the secret `name`, except the one with the ID `kept`.

    This includes old tokens that became valid again when a backup was restored.
    """
    (user,) = (each for each in kv.access.users() if each.name == USERS[name])
    for each in user.tokens:
        if each.label == LABEL and each.id != kept:
            kv.access.revoke_token(each.id)
            logger.info("token %s of %s is revoked", each.id, user.name)


def _await_recovery_token(site: Site, token: str, *, is_accepted: bool) -> None:
    def obstacle() -> str | None:
        with site.connect(site.endpoint(0), token) as kv:
            (node,) = kv.status(timeout=STATUS_S)
        if node.error is not None and not node.access_denied:
            return certificate_problem([node]) or f"{node.endpoint} does not respond: {node.error}"
        if node.access_denied != is_accepted:
            return None
        site.reload_recovery_token()
        return f"{node.endpoint} restarts {'with' if is_accepted else 'without'} a recovery token"

    wait(obstacle)


def _has_data(site: Site, token: str | None) -> bool:
    with site.connect(site.endpoint(0), token) as kv:
        (node,) = kv.status(timeout=STATUS_S)
    return bool(node.cluster_id)


def _bootstrap(site: Site, token: str | None) -> str | None:
    if _has_data(site, token):
        return None
    with site.connect(site.endpoint(0), token) as kv:
        try:
            kv.begin_cluster()
        except InvalidRequest as error:  # a member is absent, or has data
            return str(error)
    return "the cluster is being bootstrapped"


def _create_users(site: Site, token: str) -> None:
    with site.connect(site.endpoint(0), token) as kv:
        kv.access.set_role(ROLES["backup"], ["backup"])
        known = {user.name for user in kv.access.users()}
        for name, user in USERS.items():
            if user in known:
                kv.access.update_user(user, enabled=True, add_roles=[ROLES[name]])
            else:
                kv.access.add_user(user, roles=[ROLES[name]])
            if not _is_valid(site, name):
                _revoke_others(kv, name, _store_token(site, kv, name))


def _switch_on(site: Site, token: str) -> str | None:
    with site.connect(site.endpoint(0), token) as kv:
        if obstacles := kv.access.status().obstacles:
            return obstacles[0]
        kv.access.set_mode("on")
    return None


def _is_valid(site: Site, name: str) -> bool:
    """Return whether the cluster accepts the token in the secret `name`."""
    if not (token := site.read(name).get("token")):
        return False
    with site.connect(site.endpoint(0), token) as kv:
        try:
            return kv.access.whoami().user == USERS[name]
        except Unauthenticated:
            return False


def _store_token(site: Site, kv: Client, name: str) -> int:
    made = kv.access.create_token(USERS[name], label=LABEL)
    site.write(name, {"token": made.secret})
    logger.info("the secret %s holds token %s of %s", name, made.id, USERS[name])
    return made.id
