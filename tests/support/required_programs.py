"""Skips a test whose program is not installed. In CI, the test fails instead."""

import os
import shutil

import pytest


def missing(what):
    (pytest.fail if os.environ.get("CI") else pytest.skip)(f"not installed: {what}")


def require(*programs):
    if absent := [each for each in programs if shutil.which(each) is None]:
        missing(", ".join(absent))
