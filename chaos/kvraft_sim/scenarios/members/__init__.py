"""The `members` scenario: membership changes during faults."""
