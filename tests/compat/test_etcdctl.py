"""etcdctl prints the same output and exits with the same status for kvraft as for etcd.

The commands run in order on each store. IDs, times, hashes, sizes and versions are masked.
"""

import json
import re
import shlex
import signal
import subprocess
from functools import cache
from typing import NamedTuple

import pytest
from click.testing import CliRunner

from kvraft.cli.app import app
from tests.compat.programs import LIMIT_S, environment, follower_of

pytestmark = pytest.mark.tier("slow")


class Command(NamedTuple):
    line: str
    """The arguments. {lease}, {all}, {leader} and {follower} depend on the cluster."""
    stdin: str = ""
    status: int = 0
    stop_after: int = 0
    """For a command that never ends, the number of output lines after which it is interrupted."""


SWAP = 'value("seat/2") = "free"\n\nput seat/2 ann\nget seat/2\n\nget seat/ --prefix\ndel none\n\n'
SCRIPT = (
    Command("get seat/1 -w json"),
    Command("put seat/1 free"),
    Command("put seat/2 free -w json"),
    Command("put seat/3", stdin="two\nlines"),
    Command("put seat/1 taken --prev-kv"),
    Command("put seat/1 --ignore-value -w fields"),
    Command("put none --ignore-value", status=1),
    Command("put '' value", status=1),
    Command("put seat/1 value --lease 1234", status=1),
    Command("put large", stdin="x" * 1_600_000, status=1),
    Command("get seat/1"),
    Command("get seat/1 -w json"),
    Command("get seat/1 --rev 2 --print-value-only"),
    Command("get seat/1 --rev 1000", status=1),
    Command("get seat/1 seat/3 --hex"),
    Command("get seat/ --prefix --keys-only"),
    Command("get seat/ --prefix --limit 2 -w json"),
    Command("get seat/ --prefix --count-only -w fields"),
    Command("get seat/2 --from-key --consistency s"),
    Command("get '' --prefix --sort-by MODIFY --order DESCEND"),
    Command("get seat/ --prefix --min-mod-rev 4 --max-create-rev 3"),
    Command("get seat/ --prefix --stream"),
    Command("txn", stdin=SWAP),
    Command("txn -w json", stdin=SWAP),
    Command("txn", stdin="\nput twice 1\nput twice 2\n\n\n", status=1),
    Command("del none"),
    Command("del seat/3 --prev-kv"),
    Command("del seat/2 --from-key -w json"),
    Command("watch seat/1 --rev 1", stop_after=9),
    Command("watch seat/ --prefix --prev-kv --rev 7", stop_after=16),
    Command("watch seat/3 --rev 8 -w json", stop_after=1),
    Command("lease grant 900"),
    Command("put held yes --lease {lease}"),
    Command("put held still --ignore-lease"),
    Command("get held -w json"),
    Command("lease list"),
    Command("lease timetolive {lease} --keys"),
    Command("lease timetolive {lease} -w json"),
    Command("lease keep-alive {lease} --once"),
    Command("lease keep-alive {lease}", stop_after=1),
    Command("lease revoke {lease}"),
    Command("lease revoke {lease}", status=1),
    Command("lease timetolive {lease}"),
    Command("lease keep-alive {lease} --once", status=2),
    Command("lease grant 9000000001", status=1),
    Command("lock door -- sh -c 'echo $ETCD_LOCK_KEY $ETCD_LOCK_REV'"),
    Command("lock door -- sh -c 'exit 7'", status=7),
    Command("lock door", stop_after=1),
    Command("elect chair ann", stop_after=2),
    Command("compaction 5"),
    Command("compaction 6 --physical"),
    Command("compaction 6", status=1),
    Command("compaction 1000", status=1),
    Command("get seat/1 --rev 5", status=1),
    Command("get seat/1 --rev 6"),
    Command("watch seat/1 --rev 5", status=5),
    Command("member list"),
    Command("member list -w json"),
    Command("member remove 1234", status=1),
    Command("endpoint health"),
    Command("endpoint health --cluster -w json"),
    Command("endpoint status --endpoints {leader}"),
    Command("endpoint status --endpoints {leader} -w json"),
    Command("endpoint hashkv --cluster --rev 8"),
    Command("endpoint hashkv -w json"),
    Command("endpoint hashkv --rev 2", status=1),
    Command("alarm list"),
    Command("alarm disarm"),
    Command("auth status"),
    Command("get seat/1 --user alice:secret"),
    Command("defrag"),
    Command("snapshot save backup"),
    Command("move-leader --endpoints {all} {follower}"),
    Command("get '' --prefix -w json"),
)
ROOT, ANN, BOB = "--user root:top-secret", "--user ann:first", "--user bob:third"
AUTH_SCRIPT = (
    Command("auth status"),
    Command("auth disable"),
    Command("auth enable", status=1),
    Command("user list"),
    Command("role list"),
    Command("user add root:top-secret"),
    Command("user add root:again", status=1),
    Command("user add ann --interactive=false", stdin="first\n"),
    Command("user add bob --new-user-password third -w json"),
    Command("user add machine --no-password"),
    Command("user add '' --no-password", status=1),
    Command("user get nobody", status=1),
    Command("user delete nobody", status=1),
    Command("user delete ''", status=1),
    Command("user passwd nobody --interactive=false", stdin="x\n", status=1),
    Command("role add shop"),
    Command("role add shop", status=1),
    Command("role add ''", status=1),
    Command("role add spare -w json"),
    Command("role get shop"),
    Command("role get none", status=1),
    Command("role get root", status=1),
    Command("role delete none", status=1),
    Command("role grant-permission none read a", status=1),
    Command("role grant-permission shop read b a", status=1),
    Command("role grant-permission shop read ''"),
    Command("role grant-permission shop --prefix readwrite seat/"),
    Command("role grant-permission shop read price/a price/m"),
    Command("role grant-permission shop readwrite price/m price/z"),
    Command("role grant-permission shop read price/m price/z"),
    Command("role grant-permission shop write inbox"),
    Command("role grant-permission spare --from-key read x"),
    Command("role grant-permission spare --prefix write ''"),
    Command("role get shop"),
    Command("role get shop -w json"),
    Command("role get spare"),
    Command("role get spare -w fields"),
    Command("role revoke-permission spare x", status=1),
    Command("role revoke-permission spare b a", status=1),
    Command("role revoke-permission none x", status=1),
    Command("role revoke-permission spare --prefix ''"),
    Command("role revoke-permission spare --from-key x"),
    Command("user grant-role ann shop"),
    Command("user grant-role ann shop"),
    Command("user grant-role ann spare"),
    Command("user grant-role ann none", status=1),
    Command("user grant-role nobody shop", status=1),
    Command("user revoke-role bob shop", status=1),
    Command("user get ann"),
    Command("user get ann --detail"),
    Command("role delete spare"),
    Command("user get ann -w json"),
    Command("auth enable"),
    Command("auth status"),
    Command("user list", status=1),
    Command("auth enable", status=1),
    Command("auth disable", status=1),
    Command("get seat/1", status=1),
    Command("put seat/1 free", status=1),
    Command("lease grant 900", status=1),
    Command("member list", status=1),
    Command("watch seat/1", status=5),
    Command("endpoint health", status=1),
    Command("get seat/1 --user ann:wrong", status=2),
    Command("get seat/1 --user nobody:first", status=2),
    Command("get seat/1 --auth-jwt-token wrong", status=1),
    Command(f"{ROOT} auth enable"),
    Command(f"{ROOT} user list"),
    Command(f"{ROOT} role list"),
    Command(f"{ROOT} role get root"),
    Command(f"{ROOT} user get root --detail"),
    Command(f"{ROOT} user delete root", status=1),
    Command(f"{ROOT} user revoke-role root root", status=1),
    Command(f"{ROOT} role delete root", status=1),
    Command(f"{ROOT} put secret value"),
    Command(f"{ANN} put seat/1 free"),
    Command(f"{ANN} put seat/2 free --prev-kv"),
    Command(f"{ANN} get seat/ --prefix"),
    Command(f"{ANN} get seat/ --prefix --stream"),
    Command(f"{ANN} get price/b price/y"),
    Command(f"{ANN} get price/ --prefix", status=1),
    Command(f"{ANN} get seat/ --from-key --count-only -w fields", status=1),
    Command(f"{ANN} get secret --consistency s", status=1),
    Command(f"{ANN} get secret --rev 2", status=1),
    Command(f"{ANN} get secret --stream", status=1),
    Command(f"{ANN} put price/n 1", status=1),
    Command(f"{ANN} put inbox letter"),
    Command(f"{ANN} put inbox letter --prev-kv", status=1),
    Command(f"{ANN} del inbox --prev-kv", status=1),
    Command(f"{ANN} del inbox"),
    Command(f"{ANN} del seat/ --from-key", status=1),
    Command(f"{ANN} txn", stdin='value("seat/1") = "free"\n\nget seat/2\n\n\n'),
    Command(f"{ANN} txn", stdin='value("secret") = "value"\n\n\n\n', status=1),
    Command(f"{ANN} txn", stdin="\nget seat/1\n\nget secret\n\n", status=1),
    Command(f"{ANN} txn", stdin="\nput seat/1 taken\n\nput secret x\n\n", status=1),
    Command(f"{ANN} watch seat/ --prefix --rev 1", stop_after=6),
    Command(f"{ANN} watch seat/ seat1", status=5),
    Command(f"{ANN} lease grant 900"),
    Command(f"{BOB} lease keep-alive {{lease}} --once"),
    Command(f"{ANN} put seat/3 held --lease {{lease}}"),
    Command(f"{ANN} lease timetolive {{lease}} --keys"),
    Command(f"{ANN} lease list"),
    Command(f"{BOB} lease list", status=2),
    Command(f"{BOB} lease timetolive {{lease}}"),
    Command(f"{BOB} lease timetolive {{lease}} --keys", status=2),
    Command(f"{BOB} lease keep-alive {{lease}} --once", status=2),
    Command(f"{BOB} lease revoke {{lease}}", status=1),
    Command(f"{ANN} lease revoke {{lease}}"),
    Command(f"{ANN} lock seat/door -- true"),
    Command(f"{ANN} lock door -- true", status=1),
    Command(f"{ANN} elect seat/chair ann", stop_after=2),
    Command(f"{ANN} elect chair ann", status=1),
    Command(f"{ANN} user get ann --detail"),
    Command(f"{ANN} user get bob", status=1),
    Command(f"{ANN} user get nobody", status=1),
    Command(f"{BOB} role get shop", status=1),
    Command(f"{ANN} role list", status=1),
    Command(f"{ANN} user add eve:secret", status=1),
    Command(f"{ANN} user grant-role ann root", status=1),
    Command(f"{ANN} user passwd ann --interactive=false", stdin="x\n", status=1),
    Command(f"{ANN} auth disable", status=1),
    Command(f"{ANN} member list"),
    Command(f"{ANN} member remove 1234", status=1),
    Command(f"{ANN} endpoint status --endpoints {{leader}}"),
    Command(f"{ANN} endpoint health"),
    Command(f"{ANN} endpoint hashkv", status=1),
    Command(f"{ANN} alarm list"),
    Command(f"{ANN} compaction 2", status=1),
    Command(f"{ANN} defrag", status=1),
    Command(f"{ANN} snapshot save backup", status=5),
    Command(f"{ANN} move-leader --endpoints {{all}} {{follower}}", status=1),
    Command(f"{ROOT} compaction 2"),
    Command(f"{ROOT} snapshot save backup"),
    Command(f"{ROOT} user passwd ann --interactive=false", stdin="second\n"),
    Command(f"{ANN} get seat/1", status=2),
    Command("--user ann --password second get seat/1"),
    Command(f"{ROOT} user revoke-role ann shop"),
    Command("--user ann:second get seat/1", status=1),
    Command(f"{ROOT} role get viewer", status=1),
    Command(f"{ROOT} user grant-role bob viewer", status=1),
    Command(f"{ROOT} user grant-role bob admin", status=1),
    *(Command(f"{ROOT} role add {name}") for name in ("viewer", "operator", "admin")),
    Command(f"{ROOT} role add admin", status=1),
    Command(f"{ROOT} role grant-permission viewer read seat/1"),
    *(Command(f"{ROOT} user grant-role bob {name}") for name in ("viewer", "operator", "admin")),
    Command(f"{ROOT} role list"),
    Command(f"{BOB} user get bob --detail"),
    Command(f"{BOB} get seat/1"),
    Command(f"{BOB} get secret", status=1),
    Command(f"{BOB} user list", status=1),
    Command(f"{BOB} defrag", status=1),
    Command(f"{ROOT} user revoke-role bob admin"),
    Command(f"{ROOT} user revoke-role bob admin", status=1),
    Command(f"{ROOT} role delete viewer"),
    Command(f"{ROOT} user get bob"),
    Command(f"{ROOT} user delete bob"),
    Command(f"{BOB} member list", status=2),
    Command(f"{ROOT} auth disable"),
    Command(f"{ANN} get secret"),
    Command("role delete root"),
    Command("user delete root"),
)
SCRIPTS = {"open": SCRIPT, "auth": AUTH_SCRIPT}
VARYING_FIELDS = (
    "cluster_id|member_id|raft_term|ClusterID|MemberID|RaftTerm|ID|id|lease|leader|ttl|took|hash"
    "|dbSize|dbSizeInUse|dbSizeQuota|raftIndex|raftTerm|raftAppliedIndex"
)
MASKS = (
    (r'^\{"level":.*\n', ""),  # the client's log, with times and addresses of objects
    (r"127\.0\.0\.1:\d+", "ADDRESS"),
    (rf'("(?:{VARYING_FIELDS})" ?: ?)(?:[1-9]\d*|"[\d.]+.?s")', r"\1N"),
    (r"\b[0-9a-f]{12,16}\b", "ID"),
    (r"\b3\.\d+\.\d+\b", "VERSION"),
    (r"\b[\d.]+(?:ms|µs|s)(?:$|(?=\. \())|(?<=remaining\()\d+s", "TIME"),
    (r"\b[\d.]+ [kMG]?B\b|\b\d+%", "SIZE"),
    (r"(ADDRESS, )\d+(?=, \d+$)", r"\1HASH"),
    (r"(?<=true, false, )\d+, \d+, \d+", "TERM, INDEX, INDEX"),
)


def masked(command, output):
    if command.line == "member list -w json" and output:  # members are sorted by their IDs
        listed = json.loads(output)
        listed["members"].sort(key=lambda member: member["name"])
        output = json.dumps(listed)
    for pattern, replacement in MASKS:
        output = re.sub(pattern, replacement, output, flags=re.MULTILINE)
    lines = output.splitlines()
    return sorted(lines) if command.line.endswith("member list") else lines


def execute(arguments, command, folder):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    # Without a buffer, `readline` leaves the rest of the output to `communicate`.
    with subprocess.Popen(arguments, cwd=folder, env=environment(), bufsize=0, **pipes) as process:
        first = b"".join(process.stdout.readline() for _ in range(command.stop_after))
        if command.stop_after:
            process.send_signal(signal.SIGINT)
        rest, errors = process.communicate(command.stdin.encode())
    return process.returncode, (first + rest).decode(), errors.decode()


def transcript(etcdctl, cluster, folder, script):
    """Run the script at a follower, and return the status and both outputs of each command."""
    leader = cluster.leader()
    follower = follower_of(cluster).endpoint

    def run(command):
        arguments = shlex.split(command.line.format(**names))
        if "--endpoints" not in arguments:
            arguments = ["--endpoints", follower, *arguments]
        limited = [
            "timeout",
            "--foreground",
            str(LIMIT_S),
            etcdctl,
            *(f"--{each}-timeout={LIMIT_S}s" for each in ("command", "dial")),
        ]
        return execute([*limited, *arguments], command, folder)

    names = {"all": cluster.endpoints, "leader": leader.endpoint}
    names["follower"] = run(Command("endpoint status"))[1].split(", ")[1]
    results = []
    for command in script:
        status, output, errors = run(command)
        if granted := re.match(r"lease (\w+) granted", output):
            names["lease"] = granted[1]
        results.append((status, masked(command, output), masked(command, errors)))
    return results


@pytest.fixture(scope="module")
def transcripts(etcdctl, new_cluster, tmp_path_factory):
    """Return a function that runs a script once on etcd and on kvraft, and returns the results."""

    @cache
    def run(name):
        script, found = SCRIPTS[name], []
        for store in ("etcd", "kvraft"):
            with new_cluster(store) as cluster:
                folder = tmp_path_factory.mktemp("etcdctl")
                found.append(transcript(etcdctl, cluster, folder, script))
        return script, *found

    return run


@pytest.mark.parametrize(
    ("name", "step"),
    [
        pytest.param(name, step, id=f"{name}: {command.line}")
        for name, script in SCRIPTS.items()
        for step, command in enumerate(script)
    ],
)
@pytest.mark.tier("release")
def test_the_output_and_the_exit_status_are_those_for_etcd(transcripts, name, step):
    command, expected, actual = (each[step] for each in transcripts(name))

    assert expected[0] == command.status or command.stop_after, expected
    assert actual == expected


def commands_of(etcdctl, *words):
    page = subprocess.run(
        [etcdctl, *words, "--help"], capture_output=True, text=True, check=True, timeout=LIMIT_S
    ).stdout
    sections = re.findall(r"^.*[Cc]ommands:?\n((?:  .+\n)+)", page, re.MULTILINE)
    return [line.split()[0] for section in sections for line in section.splitlines()]


def test_each_command_of_etcdctl_exists_or_gets_advice(etcdctl):
    typed = [
        [name, *rest]
        for name in commands_of(etcdctl)
        for rest in [[each] for each in commands_of(etcdctl, name)] or [[]]
    ]

    assert ["endpoint", "health"] in typed
    for words in typed:
        told = CliRunner().invoke(app, [*words, "--help"])
        assert told.exit_code == 0 or "'kvraft " in told.stderr.partition("(see")[0], words


@pytest.mark.tier("release")
def test_a_snapshot_of_a_node_without_a_quorum_fails(etcdctl, start_cluster, tmp_path):
    survivor, *others = start_cluster("kvraft")
    for node in others:
        node.kill()
    save = [etcdctl, "--endpoints", survivor.endpoint, "snapshot", "save", "backup"]

    status, _, errors = execute(["timeout", str(LIMIT_S), *save], Command(""), tmp_path)

    assert (status, (tmp_path / "backup").exists()) == (5, False)
    assert "`kvraft snapshot save --serializable`" in errors
