"""For tests that depend on which shell /bin/sh is."""

import os

import pytest

needs_dash = pytest.mark.skipif(
    not os.path.realpath("/bin/sh").endswith("/dash"), reason="/bin/sh is not dash"
)
