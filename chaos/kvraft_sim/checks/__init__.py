"""Checks of what the nodes apply and serve, which run while a simulation proceeds."""
