"""Cuts a pod off from some IP addresses: `kubernetes_partition.py SECONDS ADDRESS...`.

It runs in an ephemeral container with NET_ADMIN, and adds blackhole routes through rtnetlink(7),
because the image has no `ip` or `iptables`, and many clusters do not enforce network policies.
"""

import os
import socket
import struct
import sys
import time
from ipaddress import ip_address

RTM_NEWROUTE, RTM_DELROUTE = 24, 25
NLM_F_REQUEST, NLM_F_ACK, NLM_F_CREATE = 0x1, 0x4, 0x400
RT_TABLE_MAIN, RTPROT_STATIC, RTN_BLACKHOLE, RTA_DST = 254, 4, 6, 1
HEADER = struct.Struct("IHHII")


def change_route(action: int, flags: int, text: str) -> None:
    address = ip_address(text)
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    route = (family, address.max_prefixlen, 0, 0, RT_TABLE_MAIN, RTPROT_STATIC, 0, RTN_BLACKHOLE, 0)
    body = struct.pack("8BI2H", *route, 4 + len(address.packed), RTA_DST) + address.packed
    header = HEADER.pack(HEADER.size + len(body), action, NLM_F_REQUEST | NLM_F_ACK | flags, 1, 0)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as kernel:
        kernel.send(header + body)
        (error,) = struct.unpack_from("i", kernel.recv(4096), HEADER.size)
    if error:
        raise OSError(-error, os.strerror(-error))


if __name__ == "__main__":
    _, seconds, *addresses = sys.argv
    for each in addresses:
        change_route(RTM_NEWROUTE, NLM_F_CREATE, each)
    time.sleep(float(seconds))
    for each in addresses:
        change_route(RTM_DELROUTE, 0, each)
