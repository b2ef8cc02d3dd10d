"""The parts of `make scale`: loads of production size, which also look for faults."""
