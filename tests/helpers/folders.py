"""A temporary folder for a test case."""

import tempfile
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase


def new_folder(case: SynchronousTestCase) -> Path:
    """Make a folder that is deleted at the end of the test."""
    folder = tempfile.TemporaryDirectory(prefix="txserf-test-")
    case.addCleanup(folder.cleanup)
    return Path(folder.name)
