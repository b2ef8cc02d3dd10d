"""The rules by which commands change the state, by subject."""
