"""Simulated runs that several tests use."""

from tests.support.simulation.runs import _whole_runs, once, played, short_runs

__all__ = ["_whole_runs", "once", "played", "short_runs"]
