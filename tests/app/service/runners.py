"""Run ``twistd``, ``twist`` or other Python code in a new process."""

import os
import subprocess
import sys
from pathlib import Path

from tests.helpers.user_settings import python_path

TWISTD = ["-c", "from twisted.scripts.twistd import run; run()"]
TWIST = ["-m", "twisted"]


def run_python(
    directory: Path, *arguments: str, exit_code: int = 0
) -> subprocess.CompletedProcess[str]:
    result = subprocess.run(
        [sys.executable, *arguments],
        cwd=directory,
        env={**os.environ, "PYTHONPATH": python_path(directory)},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    )
    assert result.returncode == exit_code, result
    return result
