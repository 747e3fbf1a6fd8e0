"""Hypothesis with the same examples in every run, and without limits on their time."""

import hypothesis

# This is not in conftest.py, because trial does not read that file.
hypothesis.settings.register_profile(
    "repeatable",
    derandomize=True,
    deadline=None,
    suppress_health_check=list(hypothesis.HealthCheck),
)
hypothesis.settings.load_profile("repeatable")

given = hypothesis.given
settings = hypothesis.settings
