"""Python runs this at its start if the folder is in ``$PYTHONPATH``. See ``tests/conftest.py``."""

import sys

sys.modules["OpenSSL"] = None  # type: ignore[assignment]  # None makes its import fail
