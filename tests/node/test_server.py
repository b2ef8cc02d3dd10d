"""What a node says of the machine that it runs on."""

import os
from pathlib import Path
from unittest import mock

import pytest

from kvraft.config import load
from kvraft.net.address import Address
from kvraft.net.listener import BindError
from kvraft.node.listen_addresses import is_loopback_by_name, serves_only_here, without_ipv6
from kvraft.node.server import owner_advice
from kvraft.storage.errors import DiskFailed


@pytest.mark.parametrize(
    ("host", "address", "expected"),
    [
        ("n1", "127.0.1.1", True),  # /etc/hosts of Debian
        ("n1.example", "::1", True),
        ("n1", "10.0.0.1", False),
        ("0.0.0.0", "0.0.0.0", False),
        ("127.0.0.1", "127.0.0.1", False),  # all nodes are on this machine
        ("localhost", "127.0.0.1", False),
    ],
)
def test_a_host_name_that_leads_only_to_this_machine_is_reported(host, address, expected):
    assert is_loopback_by_name(host, address) is expected


@pytest.mark.parametrize(
    ("options", "peer", "expected"),
    [
        ([], "10.0.0.2", True),  # the default is for nodes on one machine
        (["--listen", "localhost:4379"], "n2.example", True),
        (["--advertise", "proxy.example:4379"], "10.0.0.2", False),
        (["--listen", "10.0.0.1:4379"], "10.0.0.2", False),
        ([], "127.0.0.2", False),
    ],
)
def test_a_node_that_only_local_clients_reach_is_reported(options, peer, expected):
    peers = f"n1=127.0.0.1:4380,n2={peer}:4380,n3=127.0.0.3:4380"
    config = load(["--name", "n1", "--data-dir", "d", "--peers", peers, *options], {})
    assert serves_only_here(config) is expected


def caused_by(error: Exception, cause: Exception) -> Exception:
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("host", "expected"),
    [("localhost", "127.0.0.1"), ("::", "0.0.0.0"), ("::1", "::1"), ("n1", "n1")],
)
def test_a_listener_falls_back_on_ipv4_where_there_is_no_ipv6(host, expected):
    with mock.patch("socket.socket.bind", side_effect=OSError(99, "not here")):
        assert without_ipv6(Address(host, 4379)) == (expected, 4379)


def test_a_directory_of_another_user_is_explained():
    data, denied = Path("/data"), PermissionError(13, "Permission denied")
    advice = owner_advice(caused_by(DiskFailed("/data/LOCK", "lock", "denied"), denied), data)

    assert f"chown -R {os.getuid()} /data" in advice
    backup = DiskFailed("/backups/a.kvraft", "read", "denied")
    advice = owner_advice(caused_by(backup, denied), data)
    assert f"who may not read it: chown {os.getuid()} /backups/a.kvraft" in advice
    assert "data directory" not in advice
    assert not owner_advice(caused_by(BindError("port 80"), denied), data)
    assert not owner_advice(caused_by(DiskFailed("/data", "fsync", "?"), OSError(5, "?")), data)


def test_starting_the_service_by_hand_names_its_user(tmp_path, monkeypatch):
    user = os.getuid() + 1_000  # of the service
    refused = caused_by(DiskFailed(tmp_path, "lock", "denied"), PermissionError(13, "denied"))
    assert "or run" not in owner_advice(refused, tmp_path)

    monkeypatch.setattr(Path, "stat", lambda _: mock.Mock(st_uid=user))
    assert owner_advice(refused, tmp_path).endswith(f"run the node as user {user}, who owns it now")
