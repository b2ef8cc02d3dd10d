"""Statistics of requests, contention and latency."""
