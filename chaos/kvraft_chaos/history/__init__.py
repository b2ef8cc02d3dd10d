"""The records of a run: the history of calls, its file formats, and the run directory."""
