"""The guide "Moving from etcd": its commands move Kubernetes and Patroni to kvraft and back."""

import json
import os
import re
import subprocess
import sys
import tempfile
import textwrap
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest
import trustme

from kvraft.etcd_settings import advice
from tests.compat.access import Access, issue_certificates, tls_options
from tests.compat.kubernetes_control_plane import ControlPlane
from tests.compat.leader_kills import in_background
from tests.compat.patroni_members import LOGIN, Member, replicate_a_row
from tests.compat.programs import LIMIT_S, endpoints_of, environment
from tests.harness import tools
from tests.harness.commands import combined
from tests.harness.paths import ROOT
from tests.harness.waiting import until
from tests.support.manual.reader import section

PAGES = "moving-from-etcd", "moving-to-etcd", "reference/etcd-compatibility"
GUIDE = "".join((ROOT / f"docs/{name}.md").read_text() for name in PAGES)
SECTIONS = dict(re.findall(r"^#+ ([^\n]*)\n(.*?)(?=^#|\Z)", GUIDE, re.MULTILINE | re.DOTALL))
SECTIONS["Patroni"] = section("docs/patroni.md", "Moving from etcd")  # the guide links to it
OBJECTS = int(os.environ.get("KVRAFT_TEST_OBJECTS", "20000"))
DOWN_S, RECOVERY_S = 20, 30
"""The longest outage of Kubernetes' API, and the time in which its controllers must work again."""
BACKOFF_RESET_S = 120
"""Controllers forget an outage after this time. No status shows when they have."""
MAPS = "/api/v1/namespaces/default/configmaps"


def blocks_of(heading):
    found = re.findall(r"^ *```sh\n(.*?)^ *```", SECTIONS[heading], re.MULTILINE | re.DOTALL)
    return [textwrap.dedent(each) for each in found]


class Operator:
    """Runs the guide's commands in the folder of the certificates."""

    def __init__(self, folder, start_cluster):
        tools.require("jq")
        self.folder, self._start_cluster = folder, start_cluster
        self.etcd, self.kvraft = (start_cluster(it, tls=folder) for it in ("etcd", "kvraft"))
        programs = tools.etcdctl().parent, tools.etcdutl().parent
        self.path = [Path(sys.executable).parent, *programs]

    def follow(self, heading, number=0, **variables):
        """Run one of a section's blocks, and return its output."""

        def address(found):
            return (self.kvraft, self.etcd)[int(found[1])][int(found[2]) - 1].endpoint

        setup = re.sub(r"10\.0\.(\d)\.(\d):\d+", address, blocks_of("Preparation")[0])
        setup += f'kvraft() {{ command kvraft --timeout {LIMIT_S} "$@"; }}\n'
        path = os.pathsep.join([*map(str, self.path), os.environ["PATH"]])
        patience = {f"ETCDCTL_{each}_TIMEOUT": f"{LIMIT_S}s" for each in ("DIAL", "COMMAND")}
        started = time.monotonic()
        done = combined(
            ["bash", "-ec", setup + blocks_of(heading)[number]],
            cwd=self.folder,
            env=environment(PATH=path, **patience, **variables),
        )
        assert done.returncode == 0, done.stdout
        print(f"{heading}: {time.monotonic() - started:.1f} s")
        return done.stdout

    def prepare(self, commands):
        """Close both stores. `commands` create the program's user in etcd."""
        Access(commands, self.folder).close(self.etcd)
        self.follow("Closing kvraft")

    def rehearse(self):
        scratch = self._start_cluster("kvraft", 1, tls=self.folder)
        assert "lock queues, accounts" in self.follow("Rehearsal", SCRATCH=scratch.endpoints)
        scratch.kill()

    def replace_etcd(self):
        self.etcd.kill()
        self.etcd = self._start_cluster("etcd", tls=self.folder)
        self.follow("An empty etcd")

    def raise_revision(self):
        self.follow("Raising etcd's revision")

        def restore(node):
            node.kill()
            node.data.rename(node.data.with_suffix(".old"))
            self.follow(
                "Raising etcd's revision",
                1,
                NAME=node.name,
                INITIAL_CLUSTER=",".join(f"{it.name}=http://{it.peer}" for it in self.etcd),
                PEER_URL=f"http://{node.peer}",
                NEW_DATA_DIR=node.data,
            )

        with ThreadPoolExecutor() as hosts:
            list(hosts.map(restore, self.etcd))
        self.etcd.start()


@pytest.mark.long
def test_kubernetes_moves_there_and_back(
    start_cluster, tmp_path, tmp_path_factory, record_property
):
    folder = issue_certificates(tmp_path_factory.mktemp("operator"), "root", "kube-apiserver")
    operator = Operator(folder, start_cluster)
    operator.prepare(
        [
            "user add kube-apiserver --no-password",
            "role add registry",
            "role grant-permission registry --prefix readwrite /registry/",
            "role grant-permission registry readwrite compact_rev_key",
            "user grant-role kube-apiserver registry",
        ]
    )
    files = tls_options(folder, "kube-apiserver", "--etcd-cafile --etcd-certfile --etcd-keyfile")

    def servers(store):
        return "--etcd-servers=" + ",".join(f"https://{each}" for each in endpoints_of(store))

    def create(numbers):
        maps = [
            {"metadata": {"name": f"map-{number}"}, "data": {"text": os.urandom(750).hex()}}
            for number in numbers
        ]
        with ThreadPoolExecutor(8) as writers:
            list(writers.map(partial(plane.create_all, MAPS), (maps[it::8] for it in range(8))))

    def objects():
        return {it["metadata"]["uid"]: it["data"] for it in plane.call("GET", MAPS)["items"]}

    def deploy(name):
        pod = {"containers": [{"name": "web", "image": "absent.invalid/web"}]}
        template = {"metadata": {"labels": {"app": name}}, "spec": pod}
        spec = {"replicas": 3, "selector": {"matchLabels": {"app": name}}, "template": template}
        deployment = {"metadata": {"name": name}, "spec": spec}
        plane.call("POST", "/apis/apps/v1/namespaces/default/deployments", deployment)
        pods = f"/api/v1/namespaces/default/pods?labelSelector=app%3D{name}"
        until(lambda: len(plane.names(pods)) == 3, LIMIT_S)

    def move(name, heading):
        """Restart the API server on a store. Return the seconds of the outage and the recovery."""
        expected, stopped = objects(), time.monotonic()
        plane.stop("kube-apiserver")
        print(operator.follow(heading))
        plane.start_server(servers(getattr(operator, name)))
        started = time.monotonic()
        deploy(f"on-{name}")
        times = started - stopped, time.monotonic() - started
        print(f"to {name}: the API was down for {times[0]:.1f} s; pods after {times[1]:.1f} s")
        record_property(f"api_down_s_to_{name}", round(times[0], 1))
        assert objects() == expected
        return times

    with closing(ControlPlane(tools.kubernetes(), tmp_path, files)) as plane:
        plane.start_server(servers(operator.etcd))
        plane.start_controllers("--leader-elect=false")  # a leader would exit during the outage
        create(range(OBJECTS))
        deploy("before")
        first = operator.follow("The first copy")
        assert ("ANYONE" in first, "modification order" in first) == (False, True)
        operator.follow("Kubernetes")
        create(range(-100, 0))
        plane.call("DELETE", f"{MAPS}/map-0")
        there = move("kvraft", "The final copy")

        reset_at = time.monotonic() + BACKOFF_RESET_S
        operator.replace_etcd()
        operator.follow("Raising the revision in advance")
        operator.raise_revision()
        operator.follow("Exporting in advance")
        create(range(-200, -100))
        plane.call("DELETE", f"{MAPS}/map-1")
        time.sleep(max(reset_at - time.monotonic(), 0))
        back = move("etcd", "Exporting")

    assert max(there[0], back[0]) <= DOWN_S
    assert max(there[1], back[1]) <= RECOVERY_S


def issue_for_patroni(folder):
    """Write the certificates of `issue_certificates`, and one without a common name."""
    authority = trustme.CA()
    issue_certificates(folder, "root", authority=authority)
    issued = authority.issue_cert("patroni.test")
    issued.cert_chain_pems[0].write_to_path(folder / "patroni.pem")
    issued.private_key_pem.write_to_path(folder / "patroni.key")


@pytest.mark.long
def test_patroni_moves_there_and_back(start_cluster):
    with ExitStack() as stack:
        # PostgreSQL's user may be unable to enter pytest's directory.
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvraft-patroni-")))
        issue_for_patroni(folder)
        (folder / "password").write_text(os.urandom(8).hex())
        (folder / "patroni.password").write_text(LOGIN["password"] + "\n")
        operator, programs = Operator(folder, start_cluster), tools.patroni()
        operator.path.append(programs)
        operator.prepare(
            [
                "user add {username}:{password}".format_map(LOGIN),
                "role add shop",
                "role grant-permission shop --prefix readwrite /service/shop/",
                "user grant-role patroni shop",
            ]
        )
        members = [Member(name, folder, programs, operator.etcd, LOGIN) for name in ("one", "two")]
        primary, replica = members
        control = {"PATRONICTL_CONFIG_FILE": folder / "one.yml"}

        def start_on(store, *started):
            files = {"cacert": "ca.pem", "cert": "patroni.pem", "key": "patroni.key"}
            for member in started:
                settings = json.loads((path := folder / f"{member.name}.yml").read_text())
                settings["etcd3"] = {"hosts": endpoints_of(store), "protocol": "https", **LOGIN}
                settings["etcd3"] |= {name: str(folder / file) for name, file in files.items()}
                path.write_text(json.dumps(settings))
                member.start()

        def are_listed():
            listed = json.loads(primary.control("list", "--format", "json"))
            roles = {each["Member"]: (each["Role"], each["State"]) for each in listed}
            return roles == {"one": ("Leader", "running"), "two": ("Replica", "streaming")}

        def move(store, *steps):
            operator.follow("Patroni", 1, **control)
            for member in members:
                member.process.terminate()
                member.process.wait(LIMIT_S)
            for step in steps:
                step()
            start_on(store, *members)
            until(lambda: all(each.answers() for each in members) and are_listed(), LIMIT_S)
            operator.follow("Patroni", 2, **control)

        for member in members:
            start_on(operator.etcd, member)
            stack.callback(lambda member=member: print(*member.log().splitlines()[-9:], sep="\n"))
            stack.callback(member.crash)
            until(lambda member=member: member.query("select 1") and primary.is_primary(), LIMIT_S)
        replicate_a_row(primary, replica, 1)
        start_time = "select pg_postmaster_start_time()"
        started_at = [each.query(start_time) for each in members]
        inserts, is_over = [], threading.Event()

        def insert():
            while not is_over.wait(0.2):
                inserts.append(primary.query("insert into t values (2)"))

        with in_background(insert, is_over):
            operator.rehearse()
            assert "patroni" in operator.follow("The first copy")
            operator.follow("Patroni")
            move(operator.kvraft, lambda: operator.follow("The final copy"))
            operator.replace_etcd()
            export = partial(operator.follow, "Exporting")
            set_password = partial(operator.follow, "Patroni", 3)
            move(operator.etcd, export, set_password, operator.raise_revision)

        print(f"inserts: {len(inserts)}, of which {inserts.count(None)} failed")
        assert set(inserts) == {""}
        replicate_a_row(primary, replica, len(inserts) + 2)
        assert [each.query(start_time) for each in members] == started_at
        assert primary.query("select timeline_id from pg_control_checkpoint()") == "1"
        assert "maintenance mode" not in primary.control("list").lower()


def test_the_tables_name_flags_and_metrics_that_exist():
    def column(heading, number):
        rows = [line.split("|") for line in SECTIONS[heading].splitlines() if line[:3] == "| `"]
        assert rows
        return {name for row in rows for name in re.findall(r"`(--[\w-]+|\w+_\w+)`", row[number])}

    def words_of(page):
        return set(re.findall(r"[\w-]+", (ROOT / "docs/reference" / page).read_text()))

    usage = "".join(subprocess.getoutput(f"'{it()}' --help") for it in (tools.etcd, tools.old_etcd))
    flags = set(re.findall(r"^  (--[\w-]+)", usage, re.MULTILINE))
    # `kvraft serve` takes --metrics for an abbreviation of --metrics-listen.
    assert {flag for flag in flags if not advice(flag[2:])} == {"--metrics"}
    for kind in ("Equivalent flags", "Flags that restrict access", "Flags that behave differently"):
        assert column(kind, 1) <= flags | {"--config-file"}
        assert column(kind, 2) <= words_of("settings.md")
    assert column("Equivalent metrics", 2) <= words_of("metrics.md")
