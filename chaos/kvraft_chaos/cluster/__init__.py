"""The nodes under test: how a run starts, reaches, observes and instruments them."""
