"""A cluster of real nodes on the simulated runtime, with its faults and Raft's invariants."""
