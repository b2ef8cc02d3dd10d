"""The examples of docs/other-languages.md print what the page shows."""

import os
import shlex
import sysconfig

import pytest

from tests.harness import tools
from tests.support.manual.reader import new_reader, section

PAGE = "docs/other-languages.md"


@pytest.fixture(scope="module")
def reader(tmp_path_factory):
    with new_reader(tmp_path_factory.mktemp("guide")) as made:
        made.run("kvraft cluster start")
        yield made


@pytest.mark.tier("slow")
def test_the_programs_with_plain_stubs(reader):
    subjects = "Compare-and-set", "Conditional writes", "Leases"
    outputs = [reader.follow(section(PAGE, f"{each} with plain stubs")) for each in subjects]

    # -S hides the editable installation of kvraft, so that only the generated stubs remain.
    libraries = shlex.quote(sysconfig.get_path("platlib"))
    for name, output in zip(("cas", "withdraw", "lease"), outputs, strict=True):
        assert reader.run(f"PYTHONPATH={libraries} python -S build/stubs/{name}.py") == output


@pytest.mark.tier("slow")
def test_retries_in_a_session(reader):
    reader.follow(section(PAGE, "Safe retries"))


@pytest.mark.timeout(900)  # the first use compiles grpcurl
def test_compare_and_set_with_grpcurl(reader):
    reader.environment["PATH"] += f"{os.pathsep}{tools.grpcurl().parent}"

    reader.follow(section(PAGE, "Compare-and-set with grpcurl"))
