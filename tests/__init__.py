"""The tests of txserf. ``docs/developing.rst`` explains the folders, and how to write a test."""

import sys

from tests.helpers.user_settings import ignore_user_settings

# trial does not read conftest.py. Programs such as tests.helpers.agents keep their settings.
if "twisted.trial.runner" in sys.modules:
    ignore_user_settings()
