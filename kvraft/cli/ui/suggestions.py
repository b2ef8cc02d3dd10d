"""Maps command and option names from other tools to kvraft's names, for error messages."""

from collections.abc import Collection

from kvraft.cli.ui.reachability import is_operated

_TABLE = {
    # Maps command names of other tools to kvraft commands, which are suggested in this order.
    "set write create add new put": ("put", "set", "grant", "save", "add", "create"),
    "del rm remove unset delete": ("delete", "remove", "revoke"),
    "ls keys scan range": ("list",),
    "read cat exists": ("get",),
    "incr decr edit": ("update",),
    "subscribe": ("watch",),
    "grant": ("set", "kvraft lease grant"),
    "revoke": ("remove", "kvraft lease revoke"),
    "keepalive renew refresh": ("keepalive", "kvraft lease keepalive"),
    "server node": ("serve",),
    "run": ("start", "serve"),
    "start up": ("start", "run", "kvraft cluster start", "kvraft serve"),
    "stop down kill": ("stop", "kvraft cluster stop"),
    "health endpoint": ("status",),
    "members list-peers": ("kvraft member list",),
    "join": ("kvraft member add",),
    "leave force-leave remove-peer": ("kvraft member remove",),
    "show describe info timetolive": ("show", "status"),
    "check verify status": ("status", "check"),
    "load": ("import",),
    "backup": ("save", "kvraft snapshot save"),
    "restore": ("kvraft cluster start --restore", "kvraft serve --restore"),
    "auth acl": ("access",),
    "enable": ("on",),
    "disable": ("off",),
    "password": ("passwd",),
    "whoami": ("kvraft access whoami",),
    "grant-role grant-permission": ("grant",),
    "revoke-role revoke-permission": ("revoke",),
    "help": ("kvraft --help",),
    "version": ("kvraft --version",),
    # Option names of other tools, and parameter names of the Python client.
    "--when --condition": ("--if CONDITION",),
    "--host --port -p --server --url": ("--endpoints HOST:PORT",),
    "-w --write-out --format": ("-o json",),
    "--ex --expire": ("--ttl SECONDS",),
    "--nx --if-absent": ("kvraft cas KEY VALUE --expect-absent",),
    "--print-value-only --value-only": ("kvraft get KEY --raw",),
    "--token --auth-token --auth-jwt-token": ("--token-file FILE",),
    "--password --pass": ("--password-file FILE",),
    "--username -u": ("--user NAME",),
    "--cacert --ca-file --certificate-authority": ("--ca FILE",),
    "--cert-file --client-cert --client-certificate": ("--cert FILE",),
    "--key-file --client-key --private-key": ("--key FILE",),
    "-n --nonblock --nowait --no-wait": ("--wait 0",),
    "-r -R --recurse --recursive": ("--prefix P",),
    "--from --rev --after --since": ("--from-revision N",),
    "--prev-kv": ("--previous",),
    "--expect": ("--expect-value VALUE",),
    "--prefix": ("kvraft list PREFIX",),
    "--from-key": ("kvraft list --start KEY",),
}
NO_MEMBER_COMMANDS = {
    "promote": "the leader promotes learners automatically; 'kvraft member list' shows what a "
    "learner waits for",
    "update": "start the node at its new address, and the other members will find it; for a new "
    "machine, use 'kvraft member replace'",
}
"""etcd's `member` subcommands that kvraft does not need, each with the reason."""
LOCAL_CLUSTER_COMMAND = "kvraft cluster "
"""Commands that start a local cluster. They are not suggested if a real cluster is configured."""
_BY_NAME = {name: here for names, here in _TABLE.items() for name in names.split()}


def meaning(name: str, known: Collection[str]) -> str | None:
    """Return the suggestion for an unknown name, or None. `known` lists the valid names.

    A suggestion that starts with `kvraft` is a complete command.
    """
    for here in _BY_NAME.get(name, ()):
        if here.startswith(LOCAL_CLUSTER_COMMAND) and is_operated():
            continue
        if here.partition(" ")[0] in ("kvraft", *known):
            return here
    return None
