"""Counts the bytecodes that the nodes execute per operation, and compares them with a record."""
