"""The examples of docs/other-languages.md print what the page shows."""

import os
import re
import shlex
import shutil
import sysconfig

import pytest

from tests.harness import tools
from tests.harness.commands import captured
from tests.harness.paths import ROOT
from tests.support.manual.reader import new_reader, section

PAGE, REFERENCE = "docs/other-languages.md", "docs/reference/grpc-clients.md"


@pytest.fixture(scope="module")
def reader(tmp_path_factory):
    with new_reader(tmp_path_factory.mktemp("guide")) as made:
        made.run("kvraft cluster start")
        yield made


@pytest.mark.tier("slow")
def test_the_programs_with_plain_stubs(reader):
    subjects = (PAGE, "Compare-and-set"), (REFERENCE, "Conditional writes"), (REFERENCE, "Leases")
    outputs = [reader.follow(section(page, f"{each} with plain stubs")) for page, each in subjects]

    # -S hides the editable installation of kvraft, so that only the generated stubs remain.
    libraries = shlex.quote(sysconfig.get_path("platlib"))
    for name, output in zip(("cas", "withdraw", "lease"), outputs, strict=True):
        assert reader.run(f"PYTHONPATH={libraries} python -S build/stubs/{name}.py") == output


@pytest.mark.tier("slow")
def test_retries_in_a_session(reader):
    reader.follow(section(REFERENCE, "Sessions"))


@pytest.mark.timeout(900)  # the first use compiles grpcurl
def test_compare_and_set_with_grpcurl(reader):
    reader.environment["PATH"] += f"{os.pathsep}{tools.grpcurl().parent}"

    reader.follow(section(PAGE, "Compare-and-set with grpcurl"))


@pytest.mark.timeout(900)  # downloads and compiles the libraries
def test_the_reference_clients(reader):
    shutil.copytree(ROOT / "docs/examples", reader.folder / "docs/examples")

    reader.follow(section(PAGE, "Reference clients"))


@pytest.mark.timeout(900)  # the first use installs protoc
def test_the_names_of_the_java_classes(tmp_path):
    protos = [each.relative_to(ROOT) for each in ROOT.glob("protos/kvraft/v1/*.proto")]
    captured([tools.protoc(), "-Iprotos", f"--java_out={tmp_path}", *protos], cwd=ROOT, check=True)
    row = section(REFERENCE, "Libraries").partition("| grpc-java |")[2]
    named = re.findall(r"`([A-Z]\w+)\.(\w+)`", row)

    assert named
    for outer, inner in named:
        assert f"final class {inner} " in (tmp_path / f"kvraft/v1/{outer}.java").read_text()


def node_advice(pattern):
    return re.search(pattern, section(PAGE, "Other stubs for Node.js"))[1]


@pytest.mark.tier("slow")
@pytest.mark.timeout(900)  # the first use installs the packages
def test_the_options_of_proto_loader(reader):
    modules = shlex.quote(str(tools.grpc_client("grpc-js")[1].with_name("node_modules")))
    program = (ROOT / "tests/interop/stubs/proto_loader.cjs").read_text()
    (reader.folder / "main.cjs").write_text(program.replace("OPTIONS", node_advice(r"`(\{.*\})`")))

    assert reader.run(f"NODE_PATH={modules} node main.cjs").splitlines() == [
        "the next change is second",
        f"lease {2**63 - 1} is gone",
    ]


@pytest.mark.timeout(900)  # installs the packages
def test_the_options_of_ts_proto(reader):
    folder = reader.folder / "ts"
    folder.mkdir()
    shutil.copy(ROOT / "tests/interop/stubs/ts_proto.ts", folder)
    option = node_advice(r"ts-proto needs `(\S+)`")
    reader.run(
        "cd ts && npm install --prefix=. --ignore-scripts --no-audit "
        "@grpc/grpc-js@1 @types/node@26 ts-proto@2 typescript@7 && "
        "PATH=node_modules/.bin:$PATH python -m grpc_tools.protoc -I ../protos --ts_proto_out=. "
        f"--ts_proto_opt=outputServices=grpc-js,{option} ../protos/kvraft/v1/kv.proto"
    )
    unchecked = folder / "kvraft/v1" / node_advice(r"generated `(\S+)`")
    unchecked.write_text(node_advice(r"`(// .*?)`") + "\n" + unchecked.read_text())
    reader.run("cd ts && npx tsc --strict --module nodenext --types node ts_proto.ts")

    assert reader.run("node ts/ts_proto.js") == "bigint\n"
