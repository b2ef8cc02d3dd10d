"""The continuous archive: bases, and the committed log entries that follow them."""
