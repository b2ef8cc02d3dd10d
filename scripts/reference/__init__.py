"""Generators of the pages in docs/reference/. Run them with `python -m scripts.reference`."""
