"""Finds or starts a Toxiproxy server, and controls its proxies."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal
from urllib.parse import quote, urlsplit

import requests
from toxiproxy.api import APIConsumer
from toxiproxy.exceptions import InvalidToxic, NotFound, ProxyExists

from kvraft_chaos.machine import ProcessReaper, free_ports, wait_until
from kvraft_chaos.toxiproxy.server import EmbeddedToxiproxy

# -- Controlling a Toxiproxy server through toxiproxy-python
# This module uses only the low-level `APIConsumer` class of toxiproxy-python. The library's
# high-level classes share one server address per process, set no timeout, and ignore HTTP status
# 500. The wrapper below has a server address per instance, sets a timeout, checks every response,
# and ignores HTTP_PROXY.


REQUEST_SECONDS = 5.0
"""Timeout of a Toxiproxy API request, which normally takes milliseconds.

Toxiproxy hangs if a toxic is removed while the receiving process is not reading (Toxiproxy issue
558). Paused nodes must therefore be resumed before their network faults are removed.
"""

STREAMS: tuple[Literal["upstream"], Literal["downstream"]] = ("upstream", "downstream")


class ToxiproxyError(Exception):
    """The Toxiproxy server is unreachable or rejected a request."""


@dataclass(frozen=True, slots=True)
class ProxySpec:
    """The definition of one proxy, which forwards connections from `listen` to `upstream`."""

    name: str
    listen: str
    upstream: str

    def as_json(self) -> dict[str, Any]:
        return {
            "name": self.name,
            "listen": self.listen,
            "upstream": self.upstream,
            "enabled": True,
        }


class Proxies:
    """A blocking client for the API of one Toxiproxy server. It is not thread-safe."""

    def __init__(self, url: str, timeout_s: float = REQUEST_SECONDS) -> None:
        address = urlsplit(url)
        if address.scheme != "http" or not address.hostname:
            raise ToxiproxyError(f"a Toxiproxy URL looks like http://127.0.0.1:8474, not {url!r}")
        self.url = url
        self._host = address.hostname
        place = {"host": address.hostname, "port": address.port or 8474}
        self._consumer: Any = type("InstanceConsumer", (APIConsumer,), place)
        self._timeout_s = timeout_s

    def version(self) -> str:
        """Return the server's version. Raise ToxiproxyError if the server is unreachable."""
        return str(self._call("get", "/version").get("version", ""))

    def populate(self, specs: Iterable[ProxySpec]) -> dict[str, str]:
        """Create or replace the proxies, and return their listen addresses by name."""
        answer = self._call("post", "/populate", json=[spec.as_json() for spec in specs])
        return {proxy["name"]: proxy["listen"] for proxy in answer["proxies"]}

    def names(self) -> list[str]:
        return sorted(self.show_all())

    def show_all(self) -> dict[str, dict[str, Any]]:
        return dict(self._call("get", "/proxies"))

    def show(self, name: str) -> dict[str, Any]:
        return dict(self._call("get", self._path(name)))

    def delete(self, name: str) -> None:
        self._call("delete", self._path(name))

    def set_enabled(self, name: str, *, enabled: bool) -> None:
        """Enable or disable a proxy. Disabling closes its listener and all its connections."""
        self._call("post", self._path(name), json={"enabled": enabled})

    def add_toxic(
        self,
        name: str,
        toxic_type: str,
        stream: Literal["upstream", "downstream"],
        attributes: Mapping[str, int],
        *,
        toxicity: float = 1.0,
        toxic: str | None = None,
    ) -> None:
        """Add a toxic (a Toxiproxy network fault) to a proxy, or update it if it already exists.

        The parameter `toxic` gives its name, which defaults to `<type>_<stream>`.
        """
        toxic = toxic or f"{toxic_type}_{stream}"
        body = {"attributes": dict(attributes), "toxicity": toxicity}
        if toxic in self.toxics(name):
            self._call("post", self._path(name, toxic), json=body)
            return
        described = {"name": toxic, "type": toxic_type, "stream": stream, **body}
        self._call("post", self._path(name) + "/toxics", json=described)

    def remove_toxic(self, name: str, toxic: str) -> None:
        self._call("delete", self._path(name, toxic))

    def toxics(self, name: str) -> list[str]:
        return [toxic["name"] for toxic in self._call("get", self._path(name) + "/toxics")]

    def cut_silent(self, *names: str) -> None:
        """Drop all data in both directions: connections stay open, new ones hang."""
        for name in names:
            for stream in STREAMS:
                self.add_toxic(name, "timeout", stream, {"timeout": 0})

    def latency(self, *names: str, latency_ms: int, jitter_ms: int = 0) -> None:
        """Delay the data from the connecting side by `latency_ms`, plus or minus `jitter_ms`."""
        for name in names:
            self.add_toxic(
                name, "latency", "upstream", {"latency": latency_ms, "jitter": jitter_ms}
            )

    def heal(self, *names: str) -> None:
        """Remove all faults from these proxies. This closes any connection on which a fault has
        dropped data.
        """
        for name in names:
            shown = self.show(name)
            for toxic in shown["toxics"]:
                self.remove_toxic(name, toxic["name"])
            if not shown["enabled"]:
                self.set_enabled(name, enabled=True)

    @staticmethod
    def _path(name: str, toxic: str | None = None) -> str:
        path = f"/proxies/{quote(name, safe='')}"
        return path if toxic is None else f"{path}/toxics/{quote(toxic, safe='')}"

    def _call(self, method: str, path: str, **options: Any) -> Any:
        what = f"Toxiproxy at {self.url}: {method.upper()} {path}"
        try:
            response = getattr(self._consumer, method)(
                path, timeout=self._timeout_s, proxies={"no_proxy": self._host}, **options
            )
        except (InvalidToxic, NotFound, ProxyExists) as error:
            raise ToxiproxyError(f"{what}: {error.args[0].decode().strip()}") from error
        except requests.Timeout as error:
            raise ToxiproxyError(f"{what}: no response within {self._timeout_s:g} s") from error
        except requests.RequestException as error:
            raise ToxiproxyError(f"{what}: cannot connect to the server") from error
        if not response.ok:
            raise ToxiproxyError(f"{what}: {response.status_code} {response.text.strip()}")
        return response.json() if response.content else {}


# -- Choosing the server: a given URL, an installed binary, or the embedded one


START_SECONDS = 10.0
STOP_SECONDS = 5.0


def find_binary(environment: Mapping[str, str], *directories: Path) -> str | None:
    """Find the Toxiproxy server binary in $TOXIPROXY_BIN, on PATH, or in `directories`."""
    named = environment.get("TOXIPROXY_BIN")
    if named:
        if not os.access(named, os.X_OK):
            raise ToxiproxyError(f"TOXIPROXY_BIN={named} is not an executable file")
        return named
    path = os.pathsep.join([environment.get("PATH", ""), *map(str, directories)])
    return shutil.which("toxiproxy-server", path=path)


@contextlib.contextmanager
def real_server(binary: str, seed: int = 1) -> Iterator[Proxies]:
    """Run a Toxiproxy server binary on a free port until the block exits."""
    (port,) = free_ports(1)
    command = [binary, "-host", "127.0.0.1", "-port", str(port), "-seed", str(seed)]
    environment = {**os.environ, "LOG_LEVEL": "error"}
    process = subprocess.Popen(  # noqa: S603  (the binary that the caller chose)
        command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    reaper = ProcessReaper()
    reaper.watch(process.pid)
    proxies = Proxies(f"http://127.0.0.1:{port}")

    def answers() -> bool:
        if process.poll() is not None:
            raise ToxiproxyError(f"{binary} exited at startup with status {process.returncode}")
        with contextlib.suppress(ToxiproxyError):
            return bool(proxies.version())
        return False

    try:
        wait_until(answers, START_SECONDS, f"{binary} answers on port {port}")
        yield proxies
    finally:
        process.terminate()
        try:
            process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        reaper.close()


@contextlib.contextmanager
def embedded_server(seed: int = 1) -> Iterator[Proxies]:
    with EmbeddedToxiproxy(seed=seed) as server:
        yield Proxies(server.url)


@contextlib.contextmanager
def found_server(environment: Mapping[str, str], *directories: Path) -> Iterator[Proxies]:
    """Yield a client for a Toxiproxy server, starting the server if necessary.

    If TOXIPROXY_URL is set, that server is used, and it is an error if it is unreachable. Otherwise
    an installed Toxiproxy binary is started or, if there is none, the built-in Python replacement.
    TOXIPROXY_URL=embedded selects the replacement even if a binary is installed.
    """
    url = environment.get("TOXIPROXY_URL")
    if url == "embedded":
        with embedded_server() as proxies:
            yield proxies
        return
    if url:
        proxies = Proxies(url)
        proxies.version()
        yield proxies
        return
    binary = find_binary(environment, *directories)
    with real_server(binary) if binary else embedded_server() as proxies:
        yield proxies
