"""The benchmarks: `python -m benchmarks PART...`. docs/performance.md describes the method.

A part measures one store once (`part`). The runner repeats it in alternating rounds (`rounds`), and
formats the results (`tables`). The parts are in `speed`, `size` and `work`, and their clients are
in `loads` and `go_client`.
"""
