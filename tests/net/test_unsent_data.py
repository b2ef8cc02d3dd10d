"""Keepalives and heartbeats wait behind a socket's unsent data, so that data is limited."""

import socket

from kvraft import platforms

LINUX_TCP_NOTSENT_LOWAT = 25


def test_the_limit_is_set_although_python_does_not_name_the_option(monkeypatch):
    monkeypatch.delattr(socket, "TCP_NOTSENT_LOWAT", raising=False)
    with socket.socket() as sock:
        platforms.limit_unsent_data(sock, 4_096)
        assert sock.getsockopt(socket.IPPROTO_TCP, LINUX_TCP_NOTSENT_LOWAT) == 4_096
