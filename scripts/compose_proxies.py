"""The addresses and proxies of the cluster in docker-compose.yml.

`python -m scripts.compose_proxies` writes the list of proxies, `--check` only compares it.
"""

import argparse
import json
import sys
from pathlib import Path
from typing import Any

from kvraft.config.table import CLIENT_PORT, PEER_PORT, PORT_STEP
from kvraft_chaos.cluster.topology import NODES, client_link, peer_link, peer_links

# -- Addresses, and Toxiproxy's list of proxies


PROXIES_FILE = Path(__file__).resolve().parents[1] / "docker" / "proxies.json"
TOXIPROXY_HOST = "toxiproxy"
"""The name of the Toxiproxy service, which is also its host name on the Compose network."""
CLIENT_LINK_OFFSET = 10_000
"""Offset from a node's client port to the port of its proxy: n1 listens on
4379, its proxy on 14379.
"""
PEER_LINK_PORT = 20_000
"""Base port of the peer proxies. The link from n<i> to n<j> listens on 20_000 + 10 * i + j."""


def client_port(node: str) -> int:
    return CLIENT_PORT + PORT_STEP * NODES.index(node)


def peer_port(node: str) -> int:
    return PEER_PORT + PORT_STEP * NODES.index(node)


def client_link_port(node: str) -> int:
    return CLIENT_LINK_OFFSET + client_port(node)


def peer_link_port(dialler: str, listener: str) -> int:
    return PEER_LINK_PORT + 10 * (NODES.index(dialler) + 1) + NODES.index(listener) + 1


def dial(node: str) -> str:
    """Return a node's `--dial` option, which routes its peer connections through Toxiproxy.

    The option is used with COMPOSE_PROFILES=chaos.
    """
    return ",".join(
        f"{b}={TOXIPROXY_HOST}:{peer_link_port(a, b)}" for a, b in peer_links() if a == node
    )


def proxies() -> list[dict[str, Any]]:
    """Return the proxies of all peer and client links, in the format of Toxiproxy's `-config`."""
    links = [
        (peer_link(a, b), peer_link_port(a, b), f"{b}:{peer_port(b)}") for a, b in peer_links()
    ]
    links += [(client_link(n), client_link_port(n), f"{n}:{client_port(n)}") for n in NODES]
    return [
        {"name": name, "listen": f"0.0.0.0:{port}", "upstream": upstream, "enabled": True}
        for name, port, upstream in links
    ]


def proxies_text() -> str:
    lines = ",\n".join("  " + json.dumps(proxy) for proxy in proxies())
    return f"[\n{lines}\n]\n"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m scripts.compose_proxies", description=__doc__)
    parser.add_argument("--check", action="store_true", help="exit with 1 if the file differs")
    parser.add_argument("--file", type=Path, default=PROXIES_FILE)
    options = parser.parse_args()
    if not options.check:
        options.file.write_text(proxies_text(), encoding="utf-8")
        return 0
    if options.file.exists() and options.file.read_text(encoding="utf-8") == proxies_text():
        return 0
    sys.stderr.write(f"{options.file} is out of date: run python -m scripts.compose_proxies\n")
    return 1


if __name__ == "__main__":
    sys.exit(main())
