"""The records that the client keeps of runs and of transactions. This package does no I/O."""
