"""A replacement for Toxiproxy in pure Python, with the same HTTP API and the same seven toxics.

It behaves like Toxiproxy 2.12, and one conformance suite tests both. The known differences are:

- There is no `/metrics` endpoint.
- Whether a toxic affects a connection (its `toxicity` probability) is not decided again when
  another toxic changes.
- The same seed gives the same jitter.
- `reset_peer` also resets connections that were already open.
- Removing a toxic does not hang if the receiver has stopped reading (Toxiproxy #558).
"""
