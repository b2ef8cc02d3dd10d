"""The benchmarks: `python -m benchmarks PART...`. README.md describes the method.

A part measures one store once (`part`). The runner repeats it in alternating rounds (`rounds`),
formats the results (`tables`), and copies their ratios to the users' pages (`summary`). The parts
are in `speed`, `size` and `work`, and their clients are in `loads` and `go_client`.
"""
