"""The Python client of every release works with today's node, also across a restart."""

import sys
from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE, Popen

import pytest
from interop.drivers import LIMIT_S
from released import RELEASES, environment_of

PROGRAM = Path(__file__).with_name("released_program.py")


@pytest.mark.parametrize("configuration", ["plain", "tls-http"])
def test_released_clients_work(configuration, node_of, tmp_path):
    node = node_of(configuration)
    command = [sys.executable, PROGRAM, *filter(None, node.target)]
    programs = {}
    with ExitStack() as stack:
        for release in RELEASES:
            (folder := tmp_path / release).mkdir()
            environment = environment_of(folder, release)
            programs[folder] = Popen(command, env=environment, stdin=PIPE, stdout=PIPE, text=True)
            stack.callback(stack.enter_context(programs[folder]).kill)
        for folder, program in programs.items():
            assert Path(program.stdout.readline()).is_relative_to(folder)

        node.stop()
        node.start()

        for folder, program in programs.items():
            program.stdin.close()
            assert program.wait(LIMIT_S) == 0, folder.name
