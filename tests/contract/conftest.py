"""The fixtures of this folder. Each test runs twice: on real agents and on embedded ones."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.agents import find_serf, new_encrypt_key
from tests.contract.harness import KINDS, Nodes

BOTH = [pytest.param("embedded"), pytest.param("real", marks=pytest.mark.real)]

#: The RPC key of the agent in `locked`.
AUTH_KEY = "s3cret é"


def pytest_collection_finish(session: pytest.Session) -> None:
    # Download serf now, so that it does not count for the time limit of the first test.
    if any(item.get_closest_marker("real") for item in session.items):
        find_serf()


def _fixture(
    doc: str, tags: list[dict[str, str]], scope: Any = "function", **options: Any
) -> Callable[..., Any]:
    """Return a fixture: agents with these tags."""

    def nodes(request: pytest.FixtureRequest) -> Iterator[Nodes]:
        own = {"encrypt_key": new_encrypt_key()} if options.get("encrypt") else options
        cluster = KINDS[request.param](tags, **own)
        made = Nodes(cluster)
        yield made
        made.disconnect()
        cluster.close()

    nodes.__doc__ = doc
    return pytest.fixture(params=BOTH, scope=scope)(nodes)


_shared = _fixture(
    "The agents of `shared`.", [{"role": "web", "dc": "east"}, {"role": "db"}], "session"
)
_locked = _fixture("The agent of `locked`.", [{}], "session", auth_key=AUTH_KEY)
single = _fixture("One agent without tags, for one test only.", [{}])
pair = _fixture("Two agents without tags, for one test only.", [{}, {}])
trio = _fixture("Three agents without tags, for one test only.", [{}, {}, {}])
encrypted = _fixture("Two agents with encrypted gossip, for one test only.", [{}, {}], encrypt=True)


@pytest.fixture
def shared(_shared: Nodes) -> Iterator[Nodes]:
    """Two agents shared by all tests that change no members: ``n1`` with role web and dc east, ``n2`` with role db."""
    yield _shared
    _shared.disconnect()


@pytest.fixture
def locked(_locked: Nodes) -> Iterator[Nodes]:
    """One agent whose RPC needs `AUTH_KEY`."""
    yield _locked
    _locked.disconnect()
