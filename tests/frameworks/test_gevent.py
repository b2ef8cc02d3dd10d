"""The client under the real gevent, against real nodes."""

import os
import re
import subprocess
import sys

import pytest

from tests.harness.cluster import Cluster
from tests.harness.commands import captured, run_python
from tests.harness.paths import ROOT
from tests.support.manual.doc_examples import DEFAULT_ENDPOINTS, blocks
from tests.support.manual.reader import section

PROGRAMS = [sys.executable, "-P", ROOT / "tests/support/frameworks/gevent_programs.py"]
LIMIT_S = 240


def environment_for(cluster):
    return os.environ | {"KVRAFT_ENDPOINTS": cluster.endpoints}


def run(cluster, *arguments, may_log=False):
    """Return the output of a program. Greenlets report their errors only on stderr."""
    done = captured([*PROGRAMS, *arguments], env=environment_for(cluster), timeout=LIMIT_S)
    assert done.returncode == 0, done.stderr
    assert may_log or not done.stderr, done.stderr
    return done.stdout


def test_the_examples_of_the_client_and_of_locks(cluster, tmp_path):
    sections = ("client", "Example"), ("locks", "Fencing tokens"), ("locks", "Elections")
    examples = [blocks(section(f"docs/{page}.md", name), "python")[0] for page, name in sections]
    paths = [tmp_path / f"{number}.py" for number in range(3)]
    for path, code in zip(paths, examples, strict=True):
        assert DEFAULT_ENDPOINTS in code
        path.write_text(code.replace(DEFAULT_ENDPOINTS, cluster.endpoints))

    assert run(cluster, "examples", *paths).split("--\n")[:-1] == [
        "not applied, value is 500\nsold\nput free\nput alice\n1 worker\n",
        "rejected: STALE_FENCE\nrejected: FENCE_REQUIRED\n",
        "True\nNone\n",
    ]


@pytest.mark.tier("release")
def test_the_examples_of_the_recipes(cluster):
    paths = sorted((ROOT / "docs/recipes/examples").glob("*.py"))
    shown = [re.sub("(?m)^# ", "", each.read_text().split("\n# Output:\n")[1]) for each in paths]

    assert run(cluster, "examples", *paths, may_log=True).split("--\n")[:-1] == shown


def test_closing_a_client_keeps_the_exception_of_its_block(cluster):
    assert run(cluster, "close") == "the block's own exception\n"


def test_greenlets_that_share_a_client_exclude_each_other(cluster):
    assert run(cluster, "contend") == "40\n"


def test_a_timeout_of_gevent_ends_the_wait_for_a_lock(cluster):
    assert run(cluster, "time_out") == "free again\n"


@pytest.mark.tier("release")
def test_a_lock_is_held_beyond_its_ttl(cluster):
    assert run(cluster, "hold", "6") == "held: True\n"


def test_a_loss_is_noticed_after_the_acquiring_greenlet_has_ended(cluster):
    assert run(cluster, "outlive", may_log=True) == "lost: True\n"


def test_writes_a_lock_and_a_watch_survive_a_failover(tmp_path):
    with Cluster(tmp_path) as own:
        own.start()
        with subprocess.Popen(
            [*PROGRAMS, "fail_over"],
            env=environment_for(own),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as program:
            try:
                assert program.stdout.readline() == "writing\n"
                own.leader().kill()
                printed, _ = program.communicate("killed\n", timeout=LIMIT_S)
            finally:
                program.kill()

    assert (program.returncode, printed) == (0, "held: True\n")


PATCH = "from gevent import monkey; monkey.patch_all()"
INIT = "import grpc.experimental.gevent; grpc.experimental.gevent.init_gevent()"
IMPORT = "from kvraft_client import Client"


def test_the_setup_of_the_manual_works(cluster):
    text = section("docs/reference/client-runtime.md", "Threads and event loops")
    patch, init = re.search(r"With gevent, call `(.+?)`.*? call `(.+?)`", text).groups()
    lines = "from gevent import monkey", patch, IMPORT, "import grpc.experimental.gevent", init
    code = "\n".join([*lines, "Client.from_env().get('key')"])
    done = run_python("-c", code, env=environment_for(cluster), timeout=LIMIT_S)

    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize(
    ("setup", "advice"),
    [([PATCH, IMPORT], "init_gevent()"), ([IMPORT, PATCH, INIT], "monkey.patch_all()")],
    ids=["without init_gevent", "patched too late"],
)
def test_a_wrong_setup_is_refused_instead_of_hanging(cluster, setup, advice):
    code = "\n".join([*setup, "Client.from_env().get('key')"])
    done = run_python("-c", code, env=environment_for(cluster), timeout=LIMIT_S)

    assert re.search(rf"InvalidRequest: .*{re.escape(advice)}", done.stderr), done.stderr
