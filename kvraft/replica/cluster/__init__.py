"""Management of the cluster: leadership, membership, upgrades and members' reports."""
