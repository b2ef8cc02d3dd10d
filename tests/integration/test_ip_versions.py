"""Listeners on [::] serve IPv4-only, IPv6-only and dual-stack hosts, each a network namespace."""

import shutil
import subprocess
import sys

import pytest

IPV4, IPV6 = "192.0.2.1", "[2001:db8::1]"
ADD_IPV4 = "ip address add 192.0.2.1/32 dev lo"
ADD_IPV6 = "ip address add 2001:db8::1/128 dev lo nodad"
DISABLE_IPV6 = "echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6"

SCRIPT = """
import subprocess, sys, time, urllib.request
from kvraft_client import Client

data, wildcard, *hosts = sys.argv[1:]
peers = ",".join(f"n{n}={hosts[n % len(hosts)]}:40{n}0" for n in (1, 2, 3))
nodes = [
    subprocess.Popen([
        sys.executable, "-m", "kvraft", "serve", f"--name=n{n}", f"--data-dir={data}/n{n}",
        f"--peers={peers}", "--rejoin=false", f"--peer-listen=[::]:40{n}0",
        f"--listen={wildcard}:40{n}1", f"--http-listen=[::]:40{n}2",
        f"--metrics-listen=[::]:40{n}3",
    ])
    for n in (1, 2, 3)
]
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

def await_ready(address):
    deadline = time.monotonic() + 60
    while True:
        try:
            return opener.open(f"http://{address}/readyz", timeout=5).close()
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)

try:
    for host in hosts:
        for n in (1, 2, 3):
            await_ready(f"{host}:40{n}2")
            await_ready(f"{host}:40{n}3")
            with Client(f"{host}:40{n}1") as kv:
                kv.put("key", host, timeout=30)
finally:
    for node in nodes:
        node.kill()
        node.wait()
"""


@pytest.mark.slow
@pytest.mark.parametrize("wildcard", ["[::]", "0.0.0.0"])
@pytest.mark.parametrize(
    ("commands", "hosts"),
    [
        ([DISABLE_IPV6, ADD_IPV4], [IPV4]),
        ([ADD_IPV6], [IPV6]),
        ([ADD_IPV4, ADD_IPV6], [IPV4, IPV6]),
    ],
    ids=["IPv4 only", "IPv6 only", "dual stack"],
)
def test_a_cluster_that_listens_on_the_ipv6_wildcard_serves(tmp_path, commands, hosts, wildcard):
    """On the client port, 0.0.0.0 includes IPv6 too."""
    apart = ["unshare", "--net", "--map-root-user", "sh", "-c"]
    setup = " && ".join(["ip link set lo up", *commands])
    if not shutil.which("unshare") or subprocess.run([*apart, setup], check=False).returncode:
        pytest.skip("this user cannot configure a network namespace")
    words = [
        f'{setup} && exec "$@"',
        "sh",
        sys.executable,
        "-c",
        SCRIPT,
        str(tmp_path),
        wildcard,
        *hosts,
    ]
    done = subprocess.run([*apart, *words], check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
