"""A simple reference implementation of the state machine, to test the real one against."""
