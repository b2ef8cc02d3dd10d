"""The Python client of every release works with today's node, also across a restart."""

import sys
from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE, Popen

import pytest

from tests.harness.releases import RELEASES, environment_of, folder_of
from tests.harness.waiting import LIMIT_S
from tests.interop.servers import restart

pytestmark = pytest.mark.tier("slow")

PROGRAM = Path(__file__).with_name("released_program.py")


@pytest.mark.parametrize("configuration", ["plain", "tls-http"])
def test_released_clients_work(configuration, node_of, target_of):
    command = [sys.executable, PROGRAM, *filter(None, target_of(configuration))]
    programs = {}
    with ExitStack() as stack:
        for release in RELEASES:
            folder, environment = folder_of(release), environment_of(release)
            programs[folder] = Popen(command, env=environment, stdin=PIPE, stdout=PIPE, text=True)
            stack.callback(stack.enter_context(programs[folder]).kill)
        for folder, program in programs.items():
            assert Path(program.stdout.readline()).is_relative_to(folder)

        restart(node_of(configuration))

        for folder, program in programs.items():
            program.stdin.close()
            assert program.wait(LIMIT_S) == 0, folder.name
