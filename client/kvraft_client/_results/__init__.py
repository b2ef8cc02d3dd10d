"""Immutable results of client calls. Accessing a result never sends a request.

Results are always truthy unless documented otherwise. If a program writes `if result:` and the
operation had no effect, the client issues a `MisleadingUse` warning.
"""
