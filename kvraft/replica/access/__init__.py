"""Access control outside the state machine: credentials, and when a node may serve."""
