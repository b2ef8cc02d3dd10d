"""Servers and clients of the other stores that the benchmarks compare with kvraft."""
