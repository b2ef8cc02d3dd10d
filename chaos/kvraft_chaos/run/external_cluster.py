"""Fault injection into an external cluster, for `kvraft chaos run --endpoints`.

The run's clients connect through local proxies, and TLS passes through them unchanged. Nodes are
killed, paused and partitioned only by the commands that the operator gives with `--on`. No fault
deletes data. All keys and lock names of a run are under `kvraft-chaos/`, and the keys are deleted
afterwards. If the run itself is killed, the last lines of `faults.jsonl` show which faults are
still active.
"""

import re
import shlex
import string
import subprocess
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from secrets import token_hex
from tempfile import TemporaryFile
from typing import IO, Any, Literal

from kvraft_chaos.cluster.access import Access
from kvraft_chaos.cluster.observer import ClusterError
from kvraft_chaos.cluster.target import Unsupported
from kvraft_chaos.cluster.topology import peer_link, peer_links
from kvraft_chaos.history.run_directory import RunError
from kvraft_chaos.machine import free_ports
from kvraft_chaos.nemesis.fault import Fault
from kvraft_chaos.nemesis.plan import FAULTS, SIZES
from kvraft_chaos.proxy.toxiproxy_client import Proxies
from kvraft_chaos.run.command_effects import CommandEffects, subject_of
from kvraft_chaos.run.fault_proxy import FaultProxy, to_clients
from kvraft_chaos.workloads.scope import Scope
from kvraft_client import Client, KvraftError, NodeStatus

# -- The operator's commands


UNDONE_BY = {"kill": "start", "pause": "resume", "cut": "join"}
"""Maps each `--on` action to the action that undoes it. The action `cut` blocks the traffic from
one node to another, and `join` restores it.
"""
ACTIONS = (*UNDONE_BY, *UNDONE_BY.values())
WORDS = ("node", "host", "peer", "peer_host")
COMMAND_SECONDS = 30.0
"""Timeout of an operator's command, which may have to log in to a host and start a service."""
PLAIN_NAME = re.compile(r"[\w.-]+")
"""Matches node names that are safe to pass to a shell without quoting."""


class Commands:
    """The commands that an operator supplies to kill, pause and partition external nodes.

    A command may contain the placeholders `{node}`, `{host}`, `{peer}` and `{peer_host}`. It is
    split into words by shell rules, but is not run by a shell.
    """

    def __init__(self, given: Sequence[str]) -> None:
        """Parse the `ACTION=COMMAND` values of `--on`. Raise RunError if one is invalid."""
        self._words: dict[str, list[str]] = {}
        for each in given:
            action, equals, command = each.partition("=")
            if not equals or action not in ACTIONS:
                raise RunError(f"--on {each!r}: give ACTION=COMMAND, one of {', '.join(ACTIONS)}")
            if action in self._words:
                raise RunError(f"--on {action} is given twice")
            try:
                self._words[action] = shlex.split(command)
            except ValueError as error:
                raise RunError(f"--on {action}: {error}") from error
            if not self._words[action]:
                raise RunError(f"--on {action}: the command is empty")
            self._filled(action, dict.fromkeys(WORDS, "x"))
        for action, undoing in UNDONE_BY.items():
            if (action in self._words) != (undoing in self._words):
                missing = undoing if action in self._words else action
                raise RunError(
                    f"--on {action} and --on {undoing} must both be given: {missing} is missing"
                )

    def __contains__(self, action: str) -> bool:
        return action in self._words

    def run(self, action: str, values: Mapping[str, str]) -> None:
        """Run the operator's command for an action such as `kill`, and wait until it exits.

        If the command fails, raises ClusterError with the last line of its output. The error is
        shown in reports, so it omits the command's arguments, which may contain secrets.
        """
        if action not in self._words:
            raise Unsupported(f"there is no --on {action}")
        words = self._filled(action, values)
        program = f"--on {action}: {words[0].partition('=')[0]}"
        # Pipes would stay open for as long as a process that the command leaves behind.
        with TemporaryFile("a+b") as output, TemporaryFile("a+b") as errors:
            try:
                status = subprocess.call(  # noqa: S603 - the operator's own command
                    words,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=errors,
                    timeout=COMMAND_SECONDS,
                    start_new_session=True,  # Ctrl-C must not interrupt the command
                )
            except OSError as error:
                raise ClusterError(f"{program}: {error.strerror}") from error
            except subprocess.TimeoutExpired as error:
                raise ClusterError(f"{program}: timed out after {COMMAND_SECONDS:g} s") from error
            if status:
                last_line = _last_line(errors) or _last_line(output) or "no output"
                raise ClusterError(f"{program}: exit status {status}: {last_line}")

    def _filled(self, action: str, values: Mapping[str, str]) -> list[str]:
        """Fill in the placeholders word by word, so that a value stays a single argument."""
        try:
            return [_Fill().vformat(word, (), values) for word in self._words[action]]
        except (KeyError, IndexError, ValueError) as error:
            known = ", ".join(f"{{{word}}}" for word in WORDS)
            text = f"--on {action}: the placeholders are {known}; double any other braces"
            raise RunError(text) from error


def _last_line(file: IO[bytes]) -> str:
    file.seek(0)
    return "".join(file.read().decode(errors="replace").strip().splitlines()[-1:])


class _Fill(string.Formatter):
    """A formatter that looks up plain names only, without attribute access or indexing."""

    def get_field(self, field_name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        del args
        return kwargs[field_name], field_name


def possible(commands: Commands) -> dict[str, type[Fault]]:
    """Return the faults that are possible on an external cluster with the operator's commands."""
    return {
        name: to_clients(fault)
        for name, fault in FAULTS.items()
        if fault.on_actions is not None and all(action in commands for action in fault.on_actions)
    }


# -- The cluster


class ExternalLinks:
    """Injects network faults into an external cluster.

    Client connections are disrupted by proxies, and peer connections by the operator's commands.
    """

    def __init__(self, proxies: Proxies, cluster: ExternalCluster) -> None:
        self._proxies, self._cluster = proxies, cluster
        self._between = {
            cluster.link(peer_link(a, b)): (a, b) for a, b in peer_links(cluster.names)
        }
        self._toxics: dict[str, dict[str, str]] = defaultdict(dict)

    def toxics(self, name: str) -> list[str]:
        return list(self._toxics[name]) if name in self._between else self._proxies.toxics(name)

    def add_toxic(
        self,
        name: str,
        toxic_type: str,
        stream: Literal["upstream", "downstream"],
        attributes: Mapping[str, int],
        *,
        toxic: str,
    ) -> None:
        if name not in self._between:
            self._proxies.add_toxic(name, toxic_type, stream, attributes, toxic=toxic)
            return
        cut = "upstream" in self._toxics[name].values()
        if toxic_type != "timeout" or not (cut or stream == "upstream"):
            raise Unsupported("links between nodes can only be cut")
        self._toxics[name][toxic] = stream
        if not cut:
            self._cluster.act("cut", *reversed(self._between[name]))

    def remove_toxic(self, name: str, toxic: str) -> None:
        if name not in self._between:
            self._proxies.remove_toxic(name, toxic)
            return
        last = [*self._toxics[name]] == [toxic]
        # Restore the link before forgetting the fault. If restoring fails, the final cleanup can
        # then try again.
        if last:
            self._cluster.act("join", *reversed(self._between[name]))
        del self._toxics[name][toxic]

    def set_enabled(self, name: str, *, enabled: bool) -> None:
        if name not in self._between:
            self._proxies.set_enabled(name, enabled=enabled)
        elif not enabled:
            raise Unsupported("links between nodes can only be cut")

    def join_all(self) -> None:
        """Restore every peer link that is still cut."""
        with ExitStack() as everything:
            for name, toxics in self._toxics.items():
                if toxics:
                    everything.callback(toxics.clear)
                    everything.callback(self._cluster.act, "join", *reversed(self._between[name]))


class ExternalCluster(FaultProxy):
    """A cluster that the run did not start, and that is left running afterwards."""

    def __init__(
        self, proxies: Proxies, addresses: dict[str, str], commands: Commands, access: Access
    ) -> None:
        super().__init__(proxies, addresses)
        self.access = access
        self.operated_at = ",".join(addresses.values())
        self._commands, self._effects = commands, CommandEffects()
        self.on_poll = self._effects.on_poll
        self._between = self.proxies = ExternalLinks(proxies, self)
        self._down: set[str] = set()
        self._paused: set[str] = set()

    def possible(self) -> dict[str, type[Fault]]:
        """Return the faults that are possible on this cluster with the operator's commands."""
        return possible(self._commands)

    def voters(self) -> tuple[str, ...]:
        with self._client() as client:
            learners = {name for status in client.status() for name in status.learners}
        return tuple(name for name in self.names if name not in learners)

    def act(self, action: str, node: str, peer: str = "") -> None:
        """Run the operator's command that performs an action, such as `kill`, on a node."""
        values = {"node": node, "host": self.host(node)}
        values |= {"peer": peer, "peer_host": self.host(peer) if peer else ""}
        if action in UNDONE_BY:
            with self._effects.following(action, node, peer):
                self._commands.run(action, values)
            return
        (undone,) = (it for it in UNDONE_BY if UNDONE_BY[it] == action)
        try:
            self._commands.run(action, values)
        except ClusterError:
            if not self.missing_effect(undone, subject_of(node, peer)):  # else there is no damage
                raise
        self._effects.forget(undone, subject_of(node, peer))

    def missing_effect(self, action: str, subject: str) -> str | None:
        return self._effects.missing(action, subject)

    def host(self, node: str) -> str:
        """Return the host part of a node's address."""
        return self.addresses[node].rpartition(":")[0].strip("[]")

    def running(self, name: str) -> bool:
        return name not in self._down

    def kill(self, name: str) -> None:
        self._down.add(name)
        self.act("kill", name)
        self._paused.discard(name)

    def start(self, name: str) -> None:
        self.act("start", name)
        self._down.discard(name)

    def discard_unsynced(self) -> int | None:
        raise Unsupported("a run never changes the files of an existing cluster")

    def pause(self, name: str) -> None:
        self._paused.add(name)
        self.act("pause", name)

    def resume(self, name: str) -> None:
        if name in self._paused:
            self.act("resume", name)
            self._paused.discard(name)

    def repair(self) -> None:
        with ExitStack() as everything:  # runs all callbacks even if one fails
            everything.callback(super().repair)
            everything.callback(self._between.join_all)
            for name in self.names:
                everything.callback(self.resume, name)
                if name in self._down:
                    everything.callback(self.start, name)
            for client in self.clients:
                everything.callback(client.resume)

    @contextmanager
    def scope(self) -> Iterator[Scope]:
        """Yield a unique key prefix for a run, and delete its keys afterwards."""
        prefix = f"{PREFIX}{token_hex(4)}/"
        with self._client() as client:
            since = client.put(f"{prefix}begun", b"").mod_revision
        try:
            yield Scope(prefix, since)
        finally:
            try:
                with self._client() as client:
                    client.delete_prefix(prefix)
            except KvraftError as error:
                text = f"could not delete the run's keys under {prefix}: {error}"
                raise ClusterError(text) from error

    def _client(self) -> Client:
        return self.access.client([*self.addresses.values()], timeout=CLIENT_SECONDS)


# -- Connecting to the cluster, which must be healthy and completely listed


PREFIX = "kvraft-chaos/"
CLIENT_SECONDS = 10.0


@contextmanager
def operated(
    proxies: Proxies, endpoints: Sequence[str], commands: Commands, access: Access
) -> Iterator[ExternalCluster]:
    """Create proxies for the nodes at these endpoints, and remove them when the block exits."""
    access = access.logged_in(endpoints)
    addresses = names_of(endpoints, access)
    cluster = ExternalCluster(proxies, addresses, commands, access)
    try:
        cluster.open(free_ports(len(addresses)), addresses)
        hosts = {cluster.endpoint(name): cluster.host(name) for name in addresses}
        cluster.access = replace(access, hosts=hosts)
        yield cluster
    finally:
        cluster.close()


def names_of(endpoints: Sequence[str], access: Access) -> dict[str, str]:
    """Ask each endpoint for its node name, and return a mapping from name to address.

    Raises RunError unless the endpoints are all the nodes of one healthy cluster.
    """
    with access.client(endpoints, timeout=CLIENT_SECONDS) as client:
        statuses = client.status()
    ill = [text for text in map(_illness, statuses) if text]
    if ill:
        raise RunError(f"the cluster is not healthy: {'; '.join(ill)}")
    if len({each.cluster_id for each in statuses}) > 1:
        raise RunError("--endpoints: these nodes belong to different clusters")
    names = {str(each.name): each.endpoint for each in statuses}
    members = {*names, *(peer.name for each in statuses for peer in each.peers)}
    if len(names) < len(statuses):
        raise RunError(f"--endpoints: a node is listed twice; found {', '.join(sorted(names))}")
    if missing := sorted(members - names.keys()):
        raise RunError(f"--endpoints: all nodes must be listed: {', '.join(missing)} is missing")
    if len(names) not in SIZES:
        raise RunError(f"a cluster of 3 or 5 nodes is needed, and this one has {len(names)}")
    if len({each.leader for each in statuses}) > 1:
        raise RunError("the cluster is not healthy: its nodes do not follow the same leader")
    return dict(sorted(names.items()))


def _illness(status: NodeStatus) -> str | None:
    """Describe why a node is unhealthy, or return None if it is healthy."""
    if status.error is not None:
        return f"{status.endpoint}: {status.error}"
    if status.name is None or not PLAIN_NAME.fullmatch(status.name):
        return f"{status.endpoint}: its name {status.name!r} is not safe to use in commands"
    if status.role == "rejoining":
        return f"{status.name}: it is still rejoining"
    if status.leader is None or not status.quorum_reachable:
        return f"{status.name}: it has no leader"
    lost = [peer.name for peer in status.peers if not peer.connected]
    return f"{status.name}: not connected to {', '.join(lost)}" if lost else None
