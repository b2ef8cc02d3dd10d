"""`kvraft-deploy`: the deployment steps of the Helm chart and of the secured Compose project."""

import json
import logging
import os
import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from pathlib import Path

from kvraft.cli.ui.exit_status import print_stderr
from kvraft.deploy import admin_pod, certificates, renewal, setup
from kvraft.deploy.compose import Compose
from kvraft.deploy.kubernetes import Kubernetes
from kvraft.deploy.kubernetes_api import Api
from kvraft.deploy.restore import check, stage
from kvraft.deploy.site import DeployError
from kvraft.formats.printable import count_of_keys
from kvraft_client.errors import KvraftError

CA_STEPS = {
    "add": certificates.add_ca,
    "switch": certificates.switch_ca,
    "retire": certificates.retire_ca,
}


class _Printer(logging.Handler):
    """Prints the steps' log records like the command's own messages."""

    def emit(self, record: logging.LogRecord) -> None:
        print_stderr(record.getMessage())


def _parser() -> ArgumentParser:
    parser = ArgumentParser(prog="kvraft-deploy", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    add = commands.add_parser
    add("rotate-token", help="replace a token").add_argument("name", choices=[*setup.USERS])
    add("renew", help="replace the nodes' certificates")
    add("maintain", help="the admin container's process: renew the certificates when they are due")
    add("ca", help="replace the CAs in three steps").add_argument("step", choices=[*CA_STEPS])
    add(
        "restore", help="in a node's container: restore the backup on stdin at the next start"
    ).add_argument("--check", action="store_true", help="only verify that the node accepts it")
    add("recover", help="Compose: replace invalid tokens, and switch access control on")
    hook = add("hook", help="used by the chart and by compose.yaml")
    hook.add_argument("time", choices=["before", "after"], help="relative to the nodes' start")
    return parser


def _restore(*, only_check: bool) -> None:
    if not (data_dir := os.environ.get("KVRAFT_DATA_DIR")):
        raise DeployError("KVRAFT_DATA_DIR is not set: run this command in a node's container")
    if only_check:
        keys = check(sys.stdin.buffer, os.environ)
        print_stderr(f"the node can restore this backup of {count_of_keys(keys)}")
    else:
        keys = stage(sys.stdin.buffer, Path(data_dir), os.environ)
        print_stderr(f"the node restores {count_of_keys(keys)} at its next start")


def _kubernetes() -> Kubernetes:
    return Kubernetes(Api(), json.loads(os.environ["CHART_VALUES"]))


def _run(given: Namespace) -> None:
    site = _kubernetes() if os.environ.get("CHART_VALUES") else Compose()
    match given.command, site:
        case "restore", _:
            _restore(only_check=given.check)
        case "hook", _:
            (site.before if given.time == "before" else site.after)()
        case "maintain", Kubernetes():
            admin_pod.run(_kubernetes)
        case "maintain", _:
            renewal.run(Compose)
        case _:
            _change_credentials(given, site)


def _change_credentials(given: Namespace, site: Kubernetes | Compose) -> None:
    match given.command, site:
        case _ if not site.is_secure or not site.read("peer-tls"):
            raise DeployError("this command runs only in the admin container of a closed cluster")
        case "recover", Compose() as project:
            project.recover()
        case "recover", _:
            raise DeployError("on Kubernetes, delete the Secret kvraft-admin and run helm upgrade")
        case "rotate-token", _:
            setup.rotate_token(site, given.name)
        case "renew", _:
            certificates.renew(site)
            print_stderr("all running nodes use their new certificates")
        case "ca", _:
            CA_STEPS[given.step](site)
            print_stderr("all running nodes have loaded the change")


def main(arguments: Sequence[str]) -> int:
    steps = logging.getLogger("kvraft.deploy")
    steps.handlers = [_Printer()]
    steps.setLevel(logging.INFO)
    try:
        _run(_parser().parse_args(arguments))
    except (DeployError, KvraftError, OSError) as error:
        print_stderr(f"error: {error}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
