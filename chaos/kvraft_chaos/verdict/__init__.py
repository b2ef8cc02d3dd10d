"""Judges a finished run from its files: the history's checkers, split brain and availability."""
