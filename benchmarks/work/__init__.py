"""Counts the bytecodes of nodes and the client per operation, and compares them with a record."""
