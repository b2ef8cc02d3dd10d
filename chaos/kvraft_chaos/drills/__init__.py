"""Drills: demonstrations of how a naive program and kvraft handle one failure on a local cluster.

Each drill is a module that defines `DRILL`. The module `run` executes a drill, `environment` starts
its cluster, and `output` prints its progress. A drill passes only if the naive program fails as
predicted and the store keeps every guarantee.
"""
