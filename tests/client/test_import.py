"""What `import kvraft_client` loads, and says."""

import json
import os
import subprocess
import sys
import tomllib

import pytest

from kvraft.installation import extra_advice
from tests.harness.cluster import Cluster
from tests.harness.commands import run_python
from tests.harness.paths import ROOT
from tests.harness.releases import LAST_RELEASE, environment_of, folder_of

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

LAZY_RESULTS = ("cluster", "events", "leases", "locks", "outcomes", "writes")


def run(program, env=None):
    """Return what a new process prints whose warnings are errors."""
    env = dict(env or os.environ)
    # `opentelemetry-instrument` adds a path with which each process imports gRPC at its start.
    paths = env.get("PYTHONPATH", "").split(os.pathsep)
    env["PYTHONPATH"] = os.pathsep.join(each for each in paths if "opentelemetry" not in each)
    return run_python("-W", "error", "-c", program, timeout=60, check=True, env=env).stdout


@pytest.mark.parametrize(("used", "unused"), [("Client", "_async"), ("AsyncClient", "_sync")])
def test_a_program_loads_only_the_client_that_it_uses(used, unused):
    program = f"import sys; from kvraft_client import {used}; print(*sys.modules)"

    assert not [each for each in run(program).split() if each.startswith(f"kvraft_client.{unused}")]


@pytest.mark.parametrize("kind", ["Client", "AsyncClient"])
@pytest.mark.tier("release")
def test_no_method_of_a_client_needs_an_import(tmp_path, kind):
    with Cluster(tmp_path, size=1) as cluster:
        program = ROOT / "tests/support/client/without_imports.py"
        ended = run_python(str(program), kind, cluster.start().endpoints, timeout=120)

    assert ended.returncode == 0, ended.stderr
    wanted, results = json.loads(ended.stdout).values()
    assert wanted == []
    succeeded = {name for name, result in results.items() if result == "ok"}
    assert {"Client.cas", "Client.undo", "Client.transaction", "Transaction.require"} <= succeeded
    assert {"Lock.release", "Lease.check", "Once.stale", "Watch.next"} <= succeeded


@pytest.mark.tier("release")
def test_an_async_client_renews_for_a_blocked_loop_without_the_socket_stream(tmp_path):
    program = """
import asyncio, os, sys, time
from kvraft_client import AsyncClient, Client
async def main():
    async with AsyncClient(os.environ["KVRAFT_ENDPOINTS"]) as kv, kv.lease(ttl=2) as lease:
        await kv.put("k", "v", lease=lease)
        before = set(sys.modules)
        time.sleep(3)  # longer than the TTL
        print(await kv.get("k") is not None, sorted(sys.modules.keys() - before))
asyncio.run(main())
print("ngh2" in sys.modules)
Client("127.0.0.1:1")
print("ngh2" in sys.modules)
"""
    with Cluster(tmp_path, size=1) as cluster:
        printed = run(program, os.environ | {"KVRAFT_ENDPOINTS": cluster.start().endpoints})

    assert printed.splitlines() == ["True []", "False", "True"]


def test_a_program_without_ngh2_can_create_a_client():
    program = """
import sys; sys.modules["ngh2"] = None
from kvraft_client import Client
print(Client("127.0.0.1:1").status()[0].error is not None)
"""
    assert run(program) == "True\n"


def test_the_reads_and_writes_of_a_command_load_no_classes_of_other_features():
    """Each dataclass adds almost a millisecond to the start of a command."""
    program = """
import sys, kvraft_client
from kvraft_client._process.lazy_imports import for_command
with for_command(), kvraft_client.Client("127.0.0.1:1", timeout=0.01) as kv:
    for call in lambda: kv.get("k"), lambda: kv.put("k", "v"):
        try: call()
        except kvraft_client.Unavailable: pass
print(*sys.modules)
"""
    loaded = {each.removeprefix("kvraft_client.") for each in run(program).split()}

    assert "_results.keys" in loaded
    assert not loaded & {"_policy.locks", "_policy.holds", "_sync.commit_lock", "ngh2"}
    assert not loaded & {"actions", "conditions", "operations", "fractions", "hashlib", "json"}
    assert not loaded & {f"_results.{each}" for each in LAZY_RESULTS}


def test_a_class_has_its_public_path_although_it_is_loaded_late():
    """Pickles store the path, so a private one would break them when a class moves."""
    program = """
import kvraft_client
for name in kvraft_client.__all__:
    if isinstance(each := getattr(kvraft_client, name), type):
        print(each.__module__.removeprefix("kvraft_client."))
"""
    private = {each.partition(".")[0] for each in run(program).split() if each.startswith("_")}

    assert private == {"_async", "_sync"}  # Clients and their objects cannot be pickled.


def test_a_forked_child_can_use_a_module_that_another_thread_was_loading():
    """The child would inherit the module's import lock without the thread that releases it."""
    program = """
import os, signal, sys, threading, warnings
import kvraft_client
from kvraft_client import Client
loading, forking = threading.Event(), threading.Event()
class Slow:
    def find_spec(self, name, *_):
        if name == "kvraft_client._results.cluster":
            loading.set()
            forking.wait()
sys.meta_path.insert(0, Slow())
os.register_at_fork(before=forking.set)
warnings.simplefilter("ignore", DeprecationWarning)  # about a fork beside threads
threading.Thread(target=lambda: kvraft_client.NodeStatus).start()
loading.wait()
if not os.fork():
    signal.alarm(10)
    os._exit(kvraft_client.NodeStatus.__name__ != "NodeStatus")
print(os.wait()[1], "opentelemetry.trace" in sys.modules)
"""

    assert run(program) == "0 False\n"


def test_values_and_errors_need_no_grpc():
    """So a short command of the shell is quick."""
    program = (
        "import sys, kvraft_client; print('grpc' in sys.modules, kvraft_client.operations.put)"
    )

    assert run(program).startswith("False <function put")


def test_the_package_loads_no_more_modules_than_the_last_release():
    program = "import sys, kvraft_client; print(len(sys.modules), kvraft_client.__file__)"
    now, released = run(program), run(program, environment_of(LAST_RELEASE))

    assert str(folder_of(LAST_RELEASE)) in released
    assert int(now.split()[0]) <= int(released.split()[0])


def test_both_clients_are_listed_and_unknown_names_are_refused():
    import kvraft_client  # noqa: PLC0415

    assert {"Client", "AsyncClient", "Watch"} <= {*dir(kvraft_client)}
    with pytest.raises(AttributeError, match="no attribute 'AsyncNothing'"):
        _ = kvraft_client.AsyncNothing


def test_an_error_inside_the_package_is_shown_as_itself():
    """Python can take an AttributeError for a missing name: "cannot import name 'Client'"."""
    program = "import grpc; del grpc.StatusCode; from kvraft_client import Client"

    assert "module 'grpc' has no attribute" in run_python("-c", program).stderr.splitlines()[-1]


@pytest.mark.parametrize(
    ("library", "version"), [("apscheduler", (3, 11, 3)), ("celery", (5, 6, 9))]
)
def test_an_integration_refuses_a_version_that_could_repeat_jobs(library, version):
    program = f"import {library} as it; it.version_info = {version}; import kvraft_client.{library}"

    last = run_python("-c", program).stderr.splitlines()[-1].lower()

    assert last.startswith("importerror")
    assert last.endswith(f"upgrade {library}")


def test_text_needs_its_parser_and_the_message_says_how_to_get_it():
    code = (
        "import sys; sys.modules['lark'] = None; import kvraft_client._wire.requests as e\n"
        "for make in (lambda: e.condition_proto('exists', b'k'), lambda: e.action_protos(['x'])):\n"
        "    try: make()\n"
        "    except ValueError as error: print(error)\n"
    )

    assert run(code).count(extra_advice("text")) == 2


def test_importing_the_client_needs_nothing_but_grpc_and_protobuf():
    code = (
        "import sys, kvraft_client\n"
        "roots = {name.partition('.')[0] for name in sys.modules}\n"
        "kvraft = {name for name in sys.modules if name.startswith('kvraft.')}\n"
        "print(sorted(roots & {'click', 'rich', 'pysyncobj', 'sortedcontainers', 'kvraft_chaos'}),"
        " sorted(kvraft - {name for name in kvraft if name.startswith('kvraft.v1')}))"
    )

    assert run(code).strip() == "[] []"


@pytest.mark.parametrize(
    "use",
    [
        "from kvraft_client import Client; Client('memory:')",
        "from kvraft_client import testing as t; t.MemoryStore",
    ],
)
def test_where_only_the_client_is_installed_it_says_what_is_missing(use):
    code = f"import sys; sys.modules['sortedcontainers'] = None; {use}"
    run = run_python("-c", code)
    last = run.stderr.splitlines()[-1]
    assert last.endswith(f"MemoryStore needs sortedcontainers; {extra_advice('server')}")


def test_an_application_can_load_another_etcd_client_beside_kvraft():
    program = """
import kvraft.pytest_plugin, kvraft_chaos.testing, kvraft_client
from google.protobuf import descriptor_pb2, descriptor_pool
with kvraft_client.Client("memory:") as client:
    client.put("key", "value")
other = descriptor_pb2.FileDescriptorProto(name="rpc.proto", package="etcdserverpb")
other.message_type.add(name="ResponseHeader")
descriptor_pool.Default().AddSerializedFile(other.SerializeToString())
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_the_package_knows_its_release():
    release = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]

    assert run("from kvraft_client import __version__; print(__version__)") == f"{release}\n"
