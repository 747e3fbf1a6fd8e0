"""
The browsers for the tests of the page. Where one is not installed, its tests are skipped.

All modules share them, because a start costs more than most tests. They keep no state from one
test to the next, since every test serves its page on a new port.
"""

from collections.abc import Iterator

import pytest

from tests.app.web.browser import Browser
from tests.app.web.firefox import Firefox
from tests.app.web.page_fixtures import IN_CHROMIUM
from tests.app.web.served_page import running_browser


@pytest.fixture(scope="package")
def chromium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with running_browser(tmp_path_factory.mktemp("chromium"), Browser) as running:
        yield running


@pytest.fixture(scope="package")
def firefox(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with running_browser(tmp_path_factory.mktemp("firefox"), Firefox) as running:
        yield running


@pytest.fixture(params=[IN_CHROMIUM])
def browser(request: pytest.FixtureRequest) -> Browser:
    """A headless browser: Chromium, unless the test is marked with ``also_in_firefox``."""
    running: Browser = request.getfixturevalue(request.param)
    return running
