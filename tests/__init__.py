import sys

from tests.user_settings import ignore_user_settings

# trial does not read conftest.py. Programs such as "python -m tests.agents" keep their settings.
if "twisted.trial.runner" in sys.modules:
    ignore_user_settings()
