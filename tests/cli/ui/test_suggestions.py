"""Names from other tools are translated, but never to what does harm where they were typed."""

import re

import pytest
from click.testing import CliRunner

from kvraft.cli.app import app
from kvraft.cli.ui import reachability
from kvraft.cli.ui.suggestions import meaning
from kvraft_client._arguments.wording import worded

pytestmark = pytest.mark.tier("slow")

HERE, NODES = "kvraft cluster start --restore", "kvraft serve --restore"


@pytest.mark.parametrize(
    ("endpoints", "settings", "meant"),
    [
        (None, False, HERE),
        ("127.0.0.1:26100,localhost:26110,[::1]:26120", False, HERE),
        ("http://127.0.0.1:26100/", False, HERE),
        ("10.0.0.1:4379,10.0.0.2:4379", False, NODES),
        (None, True, NODES),
    ],
)
def test_a_backup_is_restored_here_only_on_a_newcomers_machine(
    monkeypatch, tmp_path, endpoints, settings, meant
):
    """With an operator's nodes stopped, it would begin a second store at the default endpoints."""
    monkeypatch.setattr(reachability, "SYSTEM", tmp_path)
    if endpoints is not None:
        monkeypatch.setenv("KVRAFT_ENDPOINTS", endpoints)
    if settings:
        (tmp_path / "etc").mkdir()
        (tmp_path / "etc/kvraft.toml").touch()

    assert meaning("restore", ["save"]) == meant


ETCDCTL = {
    "alarm disarm": "status",
    "alarm list": "status",
    "auth disable": "access off",
    "auth enable": "access on",
    "auth status": "access status",
    "check datascale": "bench",
    "check perf": "bench",
    "compaction": "limits",
    "completion": "--show-completion",
    "defrag": "status",
    "del": "delete",
    "downgrade enable": "upgrade hold",
    "elect": "lock",
    "endpoint hashkv": "hash",
    "endpoint health": "status --require-quorum",
    "endpoint status": "status",
    "help": "--help",
    "lease keep-alive": "lease keepalive",
    "lease timetolive": "lease show",
    "make-mirror": "import --from-etcd",
    "member promote": "member list",
    "member update": "member replace",
    "migrate": "import --from-etcd",
    "move-leader": "transfer",
    "role add": "role set",
    "role delete": "role remove",
    "role get": "role list",
    "role grant-permission": "role grant",
    "role revoke-permission": "role revoke",
    "snapshot restore": "cluster start --restore",
    "snapshot status": "snapshot check",
    "user delete": "user remove",
    "user get": "user list",
    "user grant-role": "user grant",
    "user revoke-role": "user revoke",
    "version": "--version",
}
"""The commands of etcdctl that have another name in kvraft, or none."""
OTHERS = {
    "kv put": "put",
    "kv export": "list --prefix P -o json",
    "TTL": "get KEY --show-ttl",
    "setex": "put KEY VALUE --ttl TIME",
    "setnx": "cas KEY VALUE --expect-absent",
    "lease ttl": "lease show",
    "expire": "put KEY VALUE --ttl TIME",
    "ping": "status --require-quorum",
    "getset": "txn --then OPERATION",
    "mget": "txn --then OPERATION",
    "mset": "txn --then OPERATION",
    "incrby": "update",
    "persist": "update KEY --detach",
    "psubscribe": "watch",
    "leader": "status",
    "operator raft": "member",
    "session": "lease",
    "snapshot inspect": "snapshot check",
    "cluster logs": "cluster start",
}


@pytest.mark.parametrize(("typed", "meant"), (ETCDCTL | OTHERS).items())
def test_a_command_of_another_tool_leads_to_one_that_exists(monkeypatch, tmp_path, typed, meant):
    monkeypatch.setattr(reachability, "SYSTEM", tmp_path)
    told = CliRunner().invoke(app, [*typed.split(), "name"])
    page = CliRunner().invoke(app, [*re.findall(r"[\w-]+", meant.partition("-")[0]), "--help"])

    assert (told.exit_code, f"'kvraft {meant}'" in told.stderr) == (1, True), told.stderr
    assert page.exit_code == 0
    assert all(option in page.stdout for option in re.findall(r"--[\w-]+", meant))


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("get --rev", "--revision N"),
        ("get --consistency", "--serializable"),
        ("get --keys-only", "kvraft list PREFIX --keys-only"),
        ("get --from-key", "kvraft list --start KEY"),
        ("delete --from-key", "--start KEY"),
        ("delete --range", "--start KEY"),
        ("put --ignore-lease", "--keep-lease"),
        ("member add --peer-urls", "kvraft member add NAME=HOST:PORT"),
        ("user add --new-user-password", "kvraft user passwd NAME --new-password-file FILE"),
    ],
)
def test_an_option_of_etcdctl_leads_to_its_equivalent(typed, meant):
    told = CliRunner().invoke(app, typed.split())

    assert (told.exit_code, f"did you mean {meant}?" in told.stderr) == (1, True), told.stderr


def test_a_watch_of_compacted_revisions_names_its_options(kvraft, node):
    for value in (b"a", b"b"):
        node.store.put(b"k", value)
    node.store.compact()

    told = kvraft("watch", "k", "--from-revision", "1")

    assert (told.exit_code, "start_revision" in told.stderr) == (1, False)
    assert re.search(r"is \d+: .*--from-revision.*--current", told.stderr)


def test_a_prefix_with_a_star_is_quoted_as_it_was_typed(kvraft):
    told = kvraft("list", "job/*")

    assert (told.exit_code, "write 'job/'" in told.stderr) == (1, True)
    assert "from 'job/*' to 'job/+'" in told.stderr


@pytest.mark.parametrize(
    ("words", "option"),
    [
        ("put k v --ttl 5 --lease 1", "--keep-lease"),
        ("cas k v --expect-absent --ttl 5 --keep-lease", "--lease"),
        ("update k --detach --ttl 5", "--detach"),
        ("update k delete --lease 1 --ttl 5", "--detach"),
        ("cas k v --expect-absent --expect-value x", "--expect-absent"),
        ("lease list --owner=", "--owner"),
        ("lease revoke --owner=", "--owner"),
        ("lock k --wait 1700000000 true", "--wait"),
        ("lock k --shared --capacity 2 true", "--capacity"),
        ("lock k --wait -1 true", "--wait"),
        ("get k --user me", "--password-file"),
        ("get k --password-file {secret}", "--user"),
        ("get k --token-file {secret} --endpoints a.invalid:1 --timeout 1", "--allow-cleartext"),
        ("get k --endpoints https://127.0.0.1:1", "--ca"),
    ],
)
def test_advice_names_options_and_no_python_arguments(kvraft, tmp_path, words, option):
    (secret := tmp_path / "secret").write_text("secret")

    told = kvraft(*words.format(secret=secret).split())

    assert option in told.stderr
    assert not re.search(r"[a-z]=|\(\)|None", told.stderr)
    assert worded("ttl=") == "ttl=", "a program's client keeps Python's names"
