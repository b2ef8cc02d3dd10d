"""The client's decision logic, without I/O: endpoint selection, retries, and lease and lock state.

Time and randomness are passed as arguments, so that deterministic simulation tests can run this
code unchanged.
"""
