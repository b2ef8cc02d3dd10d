"""Random simulations, each of which combines a cluster, clients and faults from a seed."""
