"""Follows symbolic links, and finds those that are not safe to follow."""

import os
import sys
from pathlib import Path


def real_path(path: Path) -> str:
    """Return a path without links. Raise `OSError` unless its folder exists."""
    path.parent.stat()  # realpath() would accept missing/../file, which the system does not
    return os.path.realpath(path)


def is_link_of_another_user(path: Path) -> bool:
    """Return whether *path* is a symbolic link that belongs neither to this user nor to root."""
    if sys.platform == "win32" or not path.is_symlink():
        return False
    return path.lstat().st_uid not in (0, os.geteuid())
