"""The process that runs the client: its platform, clocks, threads and forks."""
