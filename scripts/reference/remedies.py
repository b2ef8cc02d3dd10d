"""The manual's remedies for warnings, as Markdown whose links start from docs/reference/.

A code needs a remedy here unless the advice in its message is enough.
"""

from typing import Final

from kvraft.problems import Code
from kvraft_client._results.cluster import ClientWarningCode

_GROUPS: Final[dict[tuple[Code | ClientWarningCode, ...], str]] = {
    # Bootstrap and restore
    (Code.CLUSTER_EXISTS, Code.RESTORE_CLUSTER_EXISTS, Code.RESTORE_TOO_LATE): (
        "Check `data_dir` and its volume, then [rejoin](../recovery.md#replacing-a-disk) or "
        "restore all nodes."
    ),
    (Code.LISTENING_FOR_MEMBERS,): "Wait two seconds.",
    (Code.CLUSTER_ID_MISMATCH,): (
        "Back up both clusters with `kvraft snapshot save --data-dir`, and "
        "[restore](../backup.md#restoring-a-backup) the correct backup on all nodes."
    ),
    (Code.DATA_IN_MINORITY, Code.CANNOT_VOTE): (
        "Start the other members with their volumes. If they are lost, [recover from a surviving "
        "node](../recovery.md#loss-of-a-majority)."
    ),
    # Membership
    (
        Code.JOINING,
        Code.PROMOTION_NEEDS_DATA,
        Code.PROMOTION_NEEDS_QUORUM,
        Code.REPLACEMENT_NEEDS_VOTER,
    ): "Start any members that are down, and wait.",
    (Code.NOT_ADDED, Code.NOT_A_MEMBER, Code.NOT_LISTED): (
        "[Add the node](../members.md#adding-members), or correct its `name` or `join`."
    ),
    (Code.JOIN_UNREACHABLE, Code.MEMBERS_UNKNOWN, Code.MEMBERS_CHANGED): (
        "Set `join` to a current member's peer address, and check the node's peer certificate."
    ),
    (Code.PROMOTION_NEEDS_CONNECTION,): "Start the learner, or check its address.",
    (Code.PROMOTION_NEEDS_MEMORY, Code.PROMOTION_NEEDS_DISK): (
        "Give the learner [enough memory and disk space](../sizing.md)."
    ),
    (Code.PROMOTION_NEEDS_LEARNER,): "Add a second learner.",
    (Code.REMOVED,): "Stop the [removed](../members.md#removing-members) node's service.",
    (Code.VERSION_TOO_OLD, Code.PROTOCOL_MISMATCH): "[Upgrade](../upgrading.md) the older node.",
    # Wrong names, addresses and disks
    (Code.MEMBERS_DIFFER,): "List the same names in `[peers]` on all nodes.",
    (Code.OWN_NAME, Code.WRONG_NODE, Code.WRONG_ADDRESS, Code.FOREIGN_NODE, Code.FORMER_ADDRESS): (
        "Stop former machines, and correct duplicate names and addresses."
    ),
    (Code.CLUSTER_NAME_MISMATCH, Code.CLUSTER_NAME_PENDING): (
        "Set the same [cluster name](../nodes.md#cluster-name) on all nodes, and check that no "
        "other cluster uses their addresses."
    ),
    (Code.DISK_MISMATCH, Code.LOST_ENTRIES, Code.HISTORY_MISMATCH): (
        "If the rejected node duplicates a working member, stop it. Otherwise, [replace the "
        "disk](../recovery.md#replacing-a-disk) of the node that does not work with the majority. "
        "After `LOST_ENTRIES`, a restart lets the node catch up, but it votes only once the "
        "other voters have recorded its new disk ID."
    ),
    (Code.DUPLICATE_PROCESS, Code.NAME_CONTESTED): (
        "Stop the duplicate, or correct its address. `NAME_CONTESTED` is briefly normal after a "
        "restart."
    ),
    # Network and replication
    (Code.NO_QUORUM, Code.PEER_UNREACHABLE, Code.HOST_UNRESOLVED): (
        "Check the other nodes, the network, DNS, firewalls, certificates and clocks."
    ),
    (Code.ONE_WAY_CONNECTION,): (
        "Correct the other nodes' `[peers]` or this node's `peer_advertise`. If the node was "
        "added with a wrong address, [replace it](../members.md#replacing-a-machine) under the "
        "same name."
    ),
    (Code.PEER_PORT_LOOPBACK, Code.CLIENT_PORT_LOOPBACK, Code.ADDRESS_LOST): (
        "Set `peer_listen` or `listen` to an address that other machines can reach."
    ),
    (Code.PEER_SILENT,): (
        "The member is frozen or partitioned. If it is a voter, stop no other node until it "
        "responds again."
    ),
    (
        Code.FOLLOWER_LAGGING,
        Code.LEARNER_LAGGING,
        Code.WRITES_SLOWED,
        Code.FOLLOWER_STALLED,
        Code.LEARNER_STALLED,
    ): "See [lagging followers](../recovery.md#lagging-followers).",
    # Storage and limits
    (Code.DISK_HUNG,): "See [hung disks](../recovery.md#hung-disks).",
    (Code.FILE_DAMAGED, Code.DATA_SET_ASIDE): (
        "See [damaged files](../recovery.md#damaged-files). Do not restart a node during its "
        "repair."
    ),
    (
        Code.DISK_FILLING,
        Code.DISK_LOW,
        Code.DISK_FULL,
        Code.LEADER_DISK_LOW,
        Code.QUORUM_DISK_LOW,
        Code.QUORUM_DISK_FULL,
        Code.MEMORY_LIMIT,
        Code.STATE_LIMIT,
    ): "[Free space or add capacity](../troubleshooting.md#running-out-of-space).",
    # Settings and certificates
    (Code.SETTINGS_INVALID, Code.TLS_FILES_INVALID): (
        "Correct the named file before the node restarts."
    ),
    (Code.CERTIFICATE_EXPIRING, Code.CERTIFICATE_EXPIRED, Code.CERTIFICATE_REVOKED): (
        "[Renew the certificate, or replace the CA](../tls.md#renewing). After a revocation, "
        "replace the key too. With the chart or Compose, check the [automatic "
        "renewal](../tls.md#automatic-renewal)."
    ),
    (Code.REVOCATION_LIST_INVALID, Code.REVOCATION_LIST_OUTDATED): (
        "Install the CA's current [revocation list](../tls.md#revoking-certificates)."
    ),
    (Code.TLS_UNUSABLE_FOR_GRPC,): (
        "Install a certificate with a [supported key type](../tls.md#certificates)."
    ),
    (Code.PEER_PORT_OPEN,): ("Require [peer TLS](../tls.md#enabling-tls) with a separate CA."),
    (Code.ACCESS_REQUIRED,): (
        "[Create an administrator, and switch access control "
        "on](../operations.md#a-closed-cluster)."
    ),
    (Code.ACCESS_UNCONFIRMED,): (
        "Reconnect, upgrade, stop or remove the member. A member that has been down since before "
        "the leader started cannot confirm."
    ),
    (Code.TOKENS_EXPIRING,): "[Replace the tokens](../security.md#expiry-and-rotation).",
    (Code.ADMIN_EXPIRING,): "Create a [token](../security.md#tokens) without `--ttl`.",
    (Code.ADMIN_EXPIRED,): "Create a token with the [recovery token](../security.md#recovery).",
    (ClientWarningCode.CONNECTION_FAILED, ClientWarningCode.OTHER_CLUSTER): (
        "Correct the client's endpoints or [TLS options](../tls.md#clients)."
    ),
    # Other warnings
    (Code.LIMIT_NEAR, Code.UNSPECIFIED): "Follow the advice in the message.",
}
REMEDIES: Final = {code: remedy for codes, remedy in _GROUPS.items() for code in codes}
