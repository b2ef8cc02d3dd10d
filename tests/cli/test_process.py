"""The command as a process: its imports, signals and standard streams."""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import trustme

from kvraft.installation import extra_advice
from kvraft.storage.snapshot_file import SnapshotEncoder
from tests.harness.commands import captured, run_python
from tests.support.client.fake_answers import UNKNOWN_RESULT

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]


def python(code, **environment):
    return run_python("-W", "error", "-c", code, env={**os.environ, **environment})


def test_an_unreachable_node_is_reported_without_loading_the_client(closed_port):
    code = (
        "import sys\n"
        "from kvraft.cli.main import main\n"
        "from kvraft.cli.ui import reachability\n"
        "reachability.PROBE_TIMEOUT_S = 60.0\n"
        f"sys.argv = ['kvraft', 'get', 'k', '--endpoints', '{closed_port}']\n"
        "try:\n    main()\nexcept SystemExit as end:\n    assert end.code == 1, end.code\n"
        "print([name for name in ('grpc', 'google.protobuf', 'rich') if name in sys.modules])"
    )
    assert python(code).stdout == "[]\n"


def test_ctrl_c_while_a_command_loads_ends_it_without_a_word():
    """At the first module that it imports, and at its last."""
    for name in ("kvraft.cli.app", "kvraft.cli.data.reads"):
        code = (
            "import os, signal, sys\n"
            "class Interrupting:\n"
            "    def find_spec(self, name, *_):\n"
            f"        if name == {name!r}:\n"
            "            os.kill(os.getpid(), signal.SIGINT)\n"
            "sys.meta_path.insert(0, Interrupting())\n"
            "from kvraft.cli.main import main\n"
            "sys.argv = ['kvraft', 'get', 'k']\n"
            "main()"
        )
        result = python(code)
        assert (result.returncode, result.stderr) == (130, "")


def test_ctrl_c_after_the_output_leaves_no_trace():
    code = (
        "import atexit, os, signal, sys\n"
        "atexit.register(lambda: os.kill(os.getpid(), signal.SIGINT))\n"
        "from kvraft.cli.main import main\n"
        "sys.argv = ['kvraft', 'drill', '--list']\n"
        "main()"
    )
    result = python(code)
    assert (result.returncode, result.stderr) == (130, "")
    assert "lost-update" in result.stdout


def test_a_handshake_that_fails_is_one_line(node, tmp_path):
    authority = tmp_path / "ca.pem"
    trustme.CA().cert_pem.write_to_path(str(authority))
    words = ["get", "k", "--ca", str(authority), "--timeout", "10", "--endpoints", node.endpoint]
    run = run_python("-m", "kvraft", *words)

    assert (run.returncode, run.stderr.count("\n")) == (1, 1), run.stderr
    older = "FD Shutdown" in run.stderr
    assert ("port and the TLS settings" if older else "the node does not use TLS") in run.stderr
    assert f"endpoint {node.endpoint}]" in run.stderr


def test_a_closed_output_ends_the_command_quietly(node):
    """As in `kvraft list --keys-only | head -1`."""
    node.store.put(b"k", b"v")
    reading, writing = os.pipe()
    os.close(reading)
    run = subprocess.run(
        [sys.executable, "-m", "kvraft", "list", "--keys-only"],
        stdout=writing, stderr=subprocess.PIPE, text=True, check=False,
        env={**os.environ, "KVRAFT_ENDPOINTS": node.endpoint},
    )  # fmt: skip
    os.close(writing)

    assert (run.returncode, run.stderr) == (1, "")


def test_a_client_command_loads_no_server_code(node):
    code = (
        "import sys\n"
        "from kvraft.cli.main import main\n"
        "sys.argv = ['kvraft', 'put', 'k', 'v', '-o', 'json']\n"
        "try:\n    main()\nexcept SystemExit as end:\n    assert end.code == 0, end.code\n"
        "bad = ('kvraft_client._async', 'kvraft_client.recipes', 'kvraft.core',"
        " 'kvraft.storage', 'kvraft.consensus', 'kvraft.replica',"
        " 'kvraft.api', 'kvraft.frontends', 'kvraft.node', 'pysyncobj',"
        " 'kvraft_client.access', 'kvraft_client._records.run_records',"
        " 'kvraft_client.conditions', 'kvraft_client._results.cluster',"
        " 'kvraft_client._results.locks', 'grpc.aio._call', 'google.protobuf.text_format',"
        " 'sortedcontainers', 'rich', 'lark', 'pydantic', 'cryptography')\n"
        "print([name for name in sys.modules if name.startswith(bad)])"
    )
    result = python(code, KVRAFT_ENDPOINTS=node.endpoint)

    assert result.stderr == ""
    assert result.stdout.splitlines()[-1] == "[]"
    assert json.loads(result.stdout.splitlines()[0])["value"] == "v"


def test_the_help_loads_neither_grpc_nor_rich():
    code = (
        "import sys\n"
        "from kvraft.cli.main import main\n"
        "sys.argv = ['kvraft', '--help']\n"
        "try:\n    main()\nexcept SystemExit:\n    pass\n"
        "print({'grpc', 'google.protobuf', 'rich', 'cryptography'} & {*sys.modules})"
    )
    assert python(code).stdout.splitlines()[-1] == "set()"


def test_serve_loads_neither_click_nor_rich_nor_the_client():
    code = (
        "import sys\n"
        "from kvraft.cli.main import main\n"
        "sys.argv = ['kvraft', 'serve', '--help']\n"
        "try:\n    main()\nexcept SystemExit:\n    pass\n"
        "print([name for name in sys.modules if name in ('click', 'rich', 'kvraft_client')])"
    )
    result = python(code)

    assert result.stderr == ""
    assert "kvraft serve" in result.stdout
    assert result.stdout.splitlines()[-1] == "[]"


def test_without_click_there_is_one_clear_line():
    code = (
        "import sys\n"
        "sys.modules['click'] = None\n"
        "from kvraft.cli.main import main\n"
        "sys.argv = ['kvraft', 'get', 'k']\n"
        "main()"
    )
    result = python(code)

    assert result.returncode == 1
    assert result.stderr == f"kvraft: error: the command line needs click; {extra_advice('cli')}\n"


@pytest.mark.parametrize(
    "command",
    [
        "snapshot check {file}",
        "snapshot save {folder}/new --data-dir {folder}",
        "hash --data-dir {folder}",
        "resume --data-dir {folder}",
        "import {file} --prefix app/ --dry-run",
    ],
)
def test_a_command_that_reads_a_nodes_files_names_the_missing_extra(command, node, tmp_path):
    (file := tmp_path / "backup").write_bytes(SnapshotEncoder(1, 1, b"").header())
    code = (
        "import sys\n"
        "sys.modules['pysyncobj'] = sys.modules['sortedcontainers'] = None\n"
        "from kvraft.cli.main import main\n"
        f"sys.argv = ['kvraft', *{command.format(file=file, folder=tmp_path).split()}]\n"
        "main()"
    )
    result = python(code, KVRAFT_ENDPOINTS=node.endpoint)

    assert result.returncode == 1
    assert result.stderr.startswith("kvraft: error: this command needs ")
    assert result.stderr.endswith(f"; {extra_advice('server,cli')}\n")


def test_bash_installs_the_completion_over_an_older_script_and_uses_it(tmp_path):
    script = tmp_path / ".bash_completions/kvraft.sh"
    script.parent.mkdir()
    script.write_text("the script of an earlier release")
    (tmp_path / ".bashrc").write_text(f"# mine\nsource '{script}'\n")
    lines = """
        kvraft --install-completion >&2 && source ~/.bashrc
        COMP_WORDS=(kvraft sna) COMP_CWORD=1
        _kvraft_completion kvraft && echo "${COMPREPLY[@]}"
    """
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    result = captured(
        ["bash", "-c", lines], env={**os.environ, "HOME": str(tmp_path), "PATH": path}
    )

    assert result.stdout == "snapshot\n", result.stderr
    assert (tmp_path / ".bashrc").read_text() == f"# mine\nsource '{script}'\n"


def test_rows_appear_while_others_are_on_their_way(begin, node):
    """And with the last page, which never comes, nothing that arrived is lost."""
    node.store.wipe(page=200)
    for number in range(300):
        node.store.put(b"%03d" % number, b"v")
    node.script["List"] = [None, node.hang]
    process = begin("list", "--timeout", "60")
    seen = [process.stdout.readline() for _ in range(190)]
    assert seen[3].split()[:2] == ["000", "v"]


def test_a_closed_standard_input_is_no_empty_value(node):
    words = f"{shlex.quote(sys.executable)} -m kvraft put k - --endpoints {node.endpoint} <&-"
    run = captured(["sh", "-c", words])
    assert (run.returncode, node.store.entries) == (1, {})
    assert "reads the value from standard input, which is closed" in run.stderr


@pytest.mark.usefixtures("few_tries")
@pytest.mark.parametrize("key", [b"a  b", b"a\nb", b"\xff'"])
def test_the_printed_command_quotes_any_key_correctly(kvraft, node, key):
    given = os.fsdecode(key)
    node.script["Put"] = [UNKNOWN_RESULT] * 200
    result = kvraft("put", "k", "v", "--idempotency-key", given)
    told, _, rest = result.stderr.partition("--idempotency-key ")[2].partition(" --sent-at ")
    said = subprocess.run(["bash", "-c", f"printf %s {told}"], capture_output=True, check=True)

    assert said.stdout == key
    asked = kvraft("outcome", "--idempotency-key", given, "--sent-at", rest.split()[0])
    assert asked.stdout.startswith("never applied")


GARBAGE_OF_A_COMMAND = """
import gc, os, sys
from kvraft.cli.main import main

class Cycle:
    def __init__(self, name):
        self.name, self.cycle = name, self
    def __del__(self, write=os.write):
        write(2, self.name)

def during_the_command(frame, *_):
    if frame.f_code.co_name == "put" and "kvraft_client" in frame.f_code.co_filename:
        sys.setprofile(None)
        assert len(gc.get_objects()) < gc.get_freeze_count() / 5
        Cycle(b"collected,")
        [[] for _ in range(10_000)]
        os.write(2, b"running,")
        sys.kept = Cycle(b"finalized")

sys.argv = ["kvraft", "put", "k", "v"]
sys.setprofile(during_the_command)
main()
"""


def test_a_command_collects_its_own_garbage_but_does_not_scan_its_modules(node):
    result = python(GARBAGE_OF_A_COMMAND, KVRAFT_ENDPOINTS=node.endpoint)

    assert (result.returncode, result.stderr) == (0, "collected,running,finalized")
