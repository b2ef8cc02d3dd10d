"""The parts of `make bench`: rates, latencies and costs at moderate sizes."""
