"""The `coordination` scenario: the real client's multi-step calls under random faults."""
