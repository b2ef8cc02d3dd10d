"""Measures work by a count, which a busy machine does not change."""

import sys


class Lines:
    """A context manager that counts the lines of Python that its thread executes."""

    count = 0

    def __enter__(self):
        self._before = sys.gettrace()
        sys.settrace(self._trace)
        return self

    def __exit__(self, *_):
        sys.settrace(self._before)

    def _trace(self, _frame, event, _argument):
        self.count += event == "line"
        return self._trace
