"""Generates an HTML timeline and two plots from the files that a chaos run has written."""

from kvraft_chaos.report.plots import write_plots
from kvraft_chaos.report.timeline import write_timeline

__all__ = ["write_plots", "write_timeline"]
