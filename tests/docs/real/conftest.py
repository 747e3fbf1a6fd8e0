"""These tests have the same timeouts and checks as those in ``tests/integration/real/``."""

from tests.integration.real.conftest import clean_reactor, start_service

__all__ = ["clean_reactor", "start_service"]
