from tests.helpers.real_fixtures import *  # noqa: F403  # pytest finds fixtures by their names
