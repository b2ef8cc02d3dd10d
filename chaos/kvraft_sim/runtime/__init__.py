"""Simulated time, randomness, disks, networks and processors."""
