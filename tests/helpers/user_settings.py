"""Give the tests, and the programs that they start, the same settings on every machine."""

import os
import re
import signal
import tempfile
import time
from fnmatch import fnmatchcase
from pathlib import Path

from tests.helpers.paths import ROOT

# Any other variable could change some program's output, or name the user's own cluster.
_KEPT_VARIABLES = (
    # Programs need these to start.
    *("HOME", "PATH", "LD_*", "DYLD_*", "PYTHONHOME", "PYTHONPATH", "PYTHONUSERBASE"),
    # The download of serf needs these.
    *("APT_CONFIG", "XDG_CACHE_HOME", "http_proxy", "https_proxy", "no_proxy"),
    # These are options of the tests and their tools.
    *("CI", "CHROMIUM", "PROMETHEUS_BINARY", "SERF_BINARY", "FAULTS", "FAULTS_SEED"),
    *("COVERAGE_*", "PYTEST_XDIST_*", "PYTHONHASHSEED"),
)


def ignore_user_settings() -> None:
    """Reset the environment variables, the temporary folder, the umask and ignored signals."""
    tempfile.tempdir = _plain_temporary_folder()
    for name in list(os.environ):
        if not any(fnmatchcase(name, pattern) for pattern in _KEPT_VARIABLES):
            del os.environ[name]
    os.environ.update(TMPDIR=tempfile.tempdir, COLUMNS="80", LANG="C.UTF-8", TZ="UTC")
    os.environ["no_proxy"] = "localhost,127.0.0.1," + os.environ.get("no_proxy", "")
    os.environ["PYTHONPATH"] = python_path(ROOT)
    # pytest puts this name into tmp_path, and the name of a domain's user contains a backslash.
    os.environ["USER"] = str(os.getuid())
    time.tzset()
    os.umask(0o022)

    # Background jobs ignore SIGINT, and nohup ignores SIGHUP. The programs that tests start
    # would inherit an ignored signal, but they do not inherit a handler.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda *_: None)


def python_path(first: Path) -> str:
    """Return ``$PYTHONPATH`` with a folder in front. The rest may contain the dependencies."""
    folders = [str(first), *os.environ.get("PYTHONPATH", "").split(os.pathsep)]
    # The paths must be absolute, because many programs run in a temporary folder.
    return os.pathsep.join(os.path.abspath(folder) for folder in folders if folder)


def _plain_temporary_folder() -> str:
    """Return ``$TMPDIR``, or ``/tmp`` if it needs quoting or is too long for a UNIX socket."""
    folder = os.path.realpath(tempfile.gettempdir())
    if re.fullmatch(r"[A-Za-z0-9_./-]{1,40}", folder):
        return folder
    return os.path.realpath("/tmp")
