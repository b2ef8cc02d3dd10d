"""The manual's three machines at their real addresses, for tests that have their own network."""

import os
import re
import shlex

from tests.harness.waiting import until
from tests.support.manual.guide import Page, Shell

ADDRESSES = "10.0.0.1", "10.0.0.2", "10.0.0.3"
CAUGHT_UP = Page("tls.md").take("Enabling TLS")[1].splitlines()[1]


class Machines:
    """Starts the nodes of a cluster as their units say. Each node's folder stands for `/`."""

    def __init__(self, cluster, operations, releases=()):
        """`operations` is the page with the unit. `releases` maps environments to old releases."""
        self.cluster, self._releases = cluster, dict(releases)
        self.shell = Shell(cluster.folder, {"-o kvraft": f"-o {os.getuid()}"})
        """The operator's own machine."""
        unit = re.search(r"```ini\n(.*?)```", operations.text, re.DOTALL)[1]
        for node, address in zip(cluster, ADDRESSES, strict=True):
            node.endpoint, node.data = f"{address}:4379", node.folder / "var/lib/kvraft"
            for folder in ("etc/systemd/system", "usr/local/bin", "var/lib"):
                (node.folder / folder).mkdir(parents=True)
            self.unit(node).write_text(self.on(node, unit))

    @staticmethod
    def unit(node):
        return node.folder / "etc/systemd/system/kvraft.service"

    @staticmethod
    def settings(node):
        return node.folder / "etc/kvraft.toml"

    @staticmethod
    def on(node, text):
        """Return text that the manual shows for n1, adapted to a node's machine."""
        own, table, peers = text.partition("[peers]\n")
        own = own.replace("n1", node.name).replace(ADDRESSES[0], node.endpoint.partition(":")[0])
        return re.sub(r"/(etc|var|opt|usr)/", rf"{node.folder}\g<0>", own) + table + peers

    def type(self, node, commands):
        """Run commands on a node's machine, except for `systemctl`."""
        script = f"systemctl() {{ :; }}\n{self.shell.here(self.on(node, commands))}"
        status, printed = self.shell.execute(script)
        assert status == 0, printed

    def edit(self, node, old, new):
        """Replace text in a node's settings."""
        text, old = self.settings(node).read_text(), self.on(node, old)
        assert old in text
        self.settings(node).write_text(text.replace(old, self.on(node, new)))

    def add(self, node, lines):
        self.edit(node, "[peers]\n", f"{lines}[peers]\n")

    def start(self, node):
        """Start or restart a node, without waiting for it."""
        if node.is_running:
            node.stop()
        unit = self.unit(node).read_text().replace(f"={node.folder}/opt", "=/opt")
        environment, arguments = re.search(r"ExecStart=(\S+)/bin/kvraft serve (.*)", unit).groups()
        node.release = self._releases.get(environment)
        variables = dict(re.findall(r"^Environment=(\w+)=(.*)", unit, re.MULTILINE))
        node.environment = {**self.cluster.environment, **variables}
        node.run(*shlex.split(arguments))

    def restart(self, node):
        """Restart a node, and wait until it has caught up. The store must have `any-key`."""
        self.start(node)
        self.shell.run(self.on(node, CAUGHT_UP))

    def bootstrap(self, commands):
        """Start all nodes, and repeat each command until it succeeds."""
        for node in self.cluster:
            self.start(node)
        for line in commands.splitlines():
            until(lambda line=line: self.shell.execute(line)[0] == 0)
