"""The data structures of the replicated state, and the queries on them."""
