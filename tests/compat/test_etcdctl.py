"""etcdctl prints the same output and exits with the same status for kvraft as for etcd.

The commands run in order on each store. IDs, times, hashes, sizes and versions are masked.
"""

import json
import re
import shlex
import signal
import subprocess
from typing import NamedTuple

import pytest
from compat.tools import environment

LIMIT_S = 60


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
    (r"\b[\d.]+(?:ms|µs|s)$|(?<=remaining\()\d+s", "TIME"),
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
    return sorted(lines) if command.line == "member list" else lines


def execute(arguments, command, folder):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    # Without a buffer, `readline` leaves the rest of the output to `communicate`.
    with subprocess.Popen(arguments, cwd=folder, env=environment(), bufsize=0, **pipes) as process:
        first = b"".join(process.stdout.readline() for _ in range(command.stop_after))
        if command.stop_after:
            process.send_signal(signal.SIGINT)
        rest, errors = process.communicate(command.stdin.encode())
    return process.returncode, (first + rest).decode(), errors.decode()


def transcript(etcdctl, cluster, folder):
    """Run the script at a follower, and return the status and both outputs of each command."""
    leader = cluster.leader()
    follower = cluster.endpoints[leader - 1]

    def run(command):
        arguments = shlex.split(command.line.format(**names))
        if "--endpoints" not in arguments:
            arguments = ["--endpoints", follower, *arguments]
        limited = [
            "timeout",
            "--foreground",
            str(LIMIT_S),
            etcdctl,
            f"--command-timeout={LIMIT_S}s",
        ]
        return execute([*limited, *arguments], command, folder)

    names = {"all": ",".join(cluster.endpoints), "leader": cluster.endpoints[leader]}
    names["follower"] = run(Command("endpoint status"))[1].split(", ")[1]
    results = []
    for command in SCRIPT:
        status, output, errors = run(command)
        if granted := re.match(r"lease (\w+) granted", output):
            names["lease"] = granted[1]
        results.append((status, masked(command, output), masked(command, errors)))
    return results


@pytest.fixture(scope="module")
def transcripts(etcdctl, new_cluster, tmp_path_factory):
    found = []
    for store in ("etcd", "kvraft"):
        with new_cluster(store) as cluster:
            found.append(transcript(etcdctl, cluster, tmp_path_factory.mktemp("etcdctl")))
    return found


@pytest.mark.parametrize("step", range(len(SCRIPT)), ids=[each.line for each in SCRIPT])
def test_the_output_and_the_exit_status_are_those_for_etcd(transcripts, step):
    expected, actual = (each[step] for each in transcripts)

    assert expected[0] == SCRIPT[step].status or SCRIPT[step].stop_after, expected
    assert actual == expected
