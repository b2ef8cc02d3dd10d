"""Converts the arguments of calls, and warns about probable mistakes."""
