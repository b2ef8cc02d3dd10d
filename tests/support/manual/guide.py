"""Follows a guide of the manual, section by section, on machines that the test has set up."""

import os
import re
import shlex
import subprocess
import sys
import textwrap
from pathlib import Path

from tests.harness.commands import combined
from tests.harness.paths import ROOT
from tests.harness.releases import text_of
from tests.support.processes.command_line import kvraft

LIMIT_S = 60
FENCED = re.compile(r"^ *```(\w+)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
SECTION = re.compile(r"^#+ ([^\n]*)\n(.*?)(?=^#|\Z)", re.MULTILINE | re.DOTALL)
COMMANDS = ("sh", "console")


class Page:
    """The code blocks of a page, by the heading directly above them."""

    def __init__(self, name, release=None):
        path = f"docs/{name}"
        self.text = text_of(release, path) if release else (ROOT / path).read_text()
        self._sections = {
            heading: [(kind, textwrap.dedent(code)) for kind, code in FENCED.findall(body)]
            for heading, body in SECTION.findall(self.text)
        }
        self._taken = set()

    def take(self, heading, kinds=COMMANDS):
        """Return a section's blocks, and note that a test uses them."""
        found = [code for kind, code in self._sections[heading] if kind in kinds]
        self._taken.update(found)
        return found

    def untested(self):
        """Return the blocks that no test has taken."""
        shown = [code for blocks in self._sections.values() for _, code in blocks]
        return [code for code in shown if code not in self._taken]


def steps(block):
    """Return a block's commands, each with the lines of output that the page shows."""
    text = block.replace("\\\n", "")
    if not text.startswith("$ "):
        return [(line, []) for line in text.splitlines()]
    parts = [each.splitlines() for each in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]]
    return [(command, output) for command, *output in parts]


class Shell:
    """Runs blocks in a folder, and keeps the variables that they export.

    `places` maps the manual's addresses and paths to those of the test.
    """

    def __init__(self, folder, places, programs=()):
        self.folder, self.places = folder, places
        path = [Path(sys.executable).parent, *programs, os.environ["PATH"]]
        self.variables = {f"ETCDCTL_{it}_TIMEOUT": f"{LIMIT_S}s" for it in ("DIAL", "COMMAND")}
        self.variables["PATH"] = os.pathsep.join(map(str, path))

    def here(self, text):
        for shown, actual in self.places.items():
            text = text.replace(shown, str(actual))
        return text

    def run(self, *blocks):
        """Return the output of each command, which must include the lines that the page shows.

        A command must succeed, unless the page shows its error.
        """
        printed = []
        for command, shown in (step for block in blocks for step in steps(self.here(block))):
            status, output = self.execute(command)
            fails = any("error: " in line.lower() for line in shown)
            assert (status != 0) == fails, (command, output)
            assert [line for line in shown if line not in output] == [], (command, output)
            printed.append(output)
        return printed

    def execute(self, command):
        """Return the exit status and the output of a command line."""
        variables = dict(self.variables)
        if hidden := re.match(r"env -u (\w+) (kvraft .*)", command):
            del variables[hidden[1]]
            command = hidden[2]
        if command.startswith("kvraft "):
            words = ["--timeout", str(LIMIT_S), *shlex.split(command)[1:]]
            done = kvraft(*words, folder=self.folder, **variables)
            return done.exit_code, done.output
        if command.startswith(("export ", "unset ")):
            listed = self._bash(f"{command}\nenv -0").stdout.split("\0")[:-1]
            self.variables = dict(each.split("=", 1) for each in listed)
            return 0, ""
        done = self._bash(command)
        return done.returncode, done.stdout

    def issue_certificates(self):
        """Run the script of docs/tls.md, for nodes on this machine."""
        (script,) = Page("tls.md").take("Certificates")
        done = self._bash(script.replace("10.0.0.$n", "127.0.0.1"))
        assert done.returncode == 0, done.stdout

    def _bash(self, script):
        return combined(
            ["bash", "-ec", script], cwd=self.folder, env=self.variables, stdin=subprocess.DEVNULL
        )


def mutual_tls_settings():
    """Return the settings of docs/tls.md for a node that requires a certificate of everyone."""
    return re.sub(r".*optional.*\n", "", "".join(Page("tls.md").take("Enabling TLS", ["toml"])))


def addresses_of(endpoints):
    """Return the `places` of the manual's three machines."""
    return {f"10.0.0.{number}:4379": each for number, each in enumerate(endpoints, 1)}
