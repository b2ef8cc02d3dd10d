"""Maps command and option names from other tools to kvraft's names, for error messages."""

import re
from collections.abc import Collection, Sequence
lazy from difflib import get_close_matches

from kvraft.cli.ui.reachability import is_operated

_TABLE = {
    # Maps command names of other tools to kvraft commands, which are suggested in this order.
    "set write create add new put": ("put", "set", "grant", "save", "add", "create"),
    "del rm remove unset delete": ("delete", "remove", "revoke"),
    "ls keys scan range": ("list",),
    "read cat exists": ("get",),
    "incr decr incrby decrby edit": ("update",),
    "subscribe psubscribe": ("watch",),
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
    "check verify status inspect": ("status", "check"),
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
    "--ex --expire": ("--ttl TIME",),
    "--ttl --pttl": ("--show-ttl",),
    "--command-timeout --dial-timeout": ("--timeout TIME",),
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
    "--from --after --since": ("--from-revision N",),
    "--rev": ("--from-revision N", "--revision N"),
    "--consistency --stale": ("--serializable",),
    "--ignore-lease --keepttl": ("--keep-lease",),
    "--keys-only": ("kvraft list PREFIX --keys-only",),
    "--range": ("--start KEY",),
    "--peer-urls": ("kvraft member add NAME=HOST:PORT",),
    "--new-user-password": ("kvraft user passwd NAME --new-password-file FILE",),
    "--prev-kv": ("--previous",),
    "--expect": ("--expect-value VALUE",),
    "--prefix": ("kvraft list PREFIX",),
    "--from-key": ("--start KEY", "kvraft list --start KEY"),
}
_PHRASES = {
    # Commands of etcdctl, Consul and Redis whose meaning depends on their position or on their
    # second word. The longest phrase wins, and these phrases take precedence over `_TABLE`.
    "alarm": "status",
    "auth disable": "access off",
    "auth enable": "access on",
    "auth status": "access status",
    "check datascale": "bench",
    "check perf": "bench",
    "completion": "--show-completion",
    "elect": "lock",
    "endpoint hashkv": "hash",
    "endpoint health": "status --require-quorum",
    "expire": "put KEY VALUE --ttl TIME",
    "getset": "txn --then OPERATION",
    "health": "status --require-quorum",
    "kv delete": "delete",
    "kv export": "list --prefix P -o json",
    "kv get": "get",
    "kv import": "import",
    "kv put": "put",
    "leader": "status",
    "lease keep-alive": "lease keepalive",
    "lease ttl": "lease show",
    "move-leader": "transfer",
    "mget": "txn --then OPERATION",
    "mset": "txn --then OPERATION",
    "operator raft": "member",
    "options": "--help",
    "persist": "update KEY --detach",
    "ping": "status --require-quorum",
    "pttl": "get KEY --show-ttl",
    "role get": "role list",
    "session": "lease",
    "setex": "put KEY VALUE --ttl TIME",
    "setnx": "cas KEY VALUE --expect-absent",
    "ttl": "get KEY --show-ttl",
    "user get": "user list",
}
_WITHOUT_COMMAND = {
    "alarm disarm": "a warning of 'kvraft status' ends by itself, once its cause is gone",
    "cluster logs": "each node writes to the file `log` in its own directory, below the --dir of "
    "'kvraft cluster start'",
    "compaction": "kvraft compacts its history automatically; 'kvraft limits' shows and changes "
    "how much it keeps",
    "defrag": "kvraft needs no defragmentation, because its snapshots replace the old log; "
    "'kvraft status' shows the free space",
    "downgrade": "a cluster cannot return to an older cluster version; during an upgrade, "
    "'kvraft upgrade hold' keeps the present version",
    "make-mirror": "kvraft keeps no mirror; 'kvraft import --from-etcd' and 'kvraft export "
    "--to-etcd' copy the keys from and to etcd",
    "member promote": "the leader promotes learners automatically; 'kvraft member list' shows what "
    "a learner waits for",
    "member update": "start the node at its new address, and the other members will find it; for "
    "a new machine, use 'kvraft member replace'",
    "migrate": "kvraft does not read etcd's files; 'kvraft import --from-etcd' copies the keys of "
    "a running etcd",
}
"""Commands of other tools that kvraft does not have, each with the reason."""
LOCAL_CLUSTER_COMMAND = "kvraft cluster "
"""Commands that start a local cluster. They are not suggested if a real cluster is configured."""
_BY_NAME = {name: here for names, here in _TABLE.items() for name in names.split()}


def command_advice(
    group: Sequence[str], words: Sequence[str], known: Collection[str]
) -> str | None:
    """Return the advice for the unknown command `words[0]`, or None if there is none.

    `group` holds the words between `kvraft` and that command, and `known` the group's commands.
    """
    name = words[0].lower()
    for phrase in (" ".join([*group, *words[:count]]).lower() for count in (2, 1)):
        if phrase in _WITHOUT_COMMAND:
            return _WITHOUT_COMMAND[phrase]
        if phrase in _PHRASES:
            return f"did you mean 'kvraft {_PHRASES[phrase]}'?"
    meant = meaning(name, known) or next(iter(get_close_matches(name, known, n=1)), None)
    if meant and not meant.startswith("kvraft "):
        meant = " ".join(["kvraft", *group, meant])
    return meant and f"did you mean '{meant}'?"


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


_ARGUMENT = re.compile(r"\b(?P<name>[a-z][a-z_]*)=(?P<value>\w*)")
_OPTIONS = {"password=": "--password-file"}
"""The client's arguments whose options have other names."""


def with_options(advice: str) -> str:
    """Replace the Python arguments in the client's advice by options, as `ttl=` by `--ttl`."""

    def option(argument: re.Match[str]) -> str:
        value = "" if argument["value"] == "True" else argument["value"]
        return _OPTIONS.get(argument[0], f"--{argument['name'].replace('_', '-')} {value}".strip())

    return _ARGUMENT.sub(option, advice).replace("time.time()", "the current time")
