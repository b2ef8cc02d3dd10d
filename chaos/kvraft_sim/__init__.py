"""A deterministic simulator that runs the real node on simulated disks, clocks and networks."""
