"""Waits for the cluster to register the disks and peer addresses of its members."""

from tests.harness.waiting import until


def until_registered(machine, partner):
    """Wait until a member without a registered disk can form a majority with `partner`.

    A successful read does not show that. The member can begin the read before it learns that its
    disk is not registered. The function does not suit a member whose old disk is still registered.
    """
    with partner.client() as kv:
        until(lambda: all(each.disk_id for each in kv.members()))
    until(lambda: machine.is_ready() and machine.status().quorum_reachable)


def until_addresses_recorded(kv):
    """Wait until the log has every member's peer address, which a new cluster lacks at first."""
    until(lambda: all(each.peer_address for each in kv.members()))
