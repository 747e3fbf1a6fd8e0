"""The fixtures of this folder. Each test runs twice: on real agents and on embedded ones."""

from collections.abc import Iterator

import pytest

from tests.helpers.agents import new_encrypt_key
from tests.integration.contract.harness import EmbeddedBackend, Harness, RealBackend

BACKENDS = [
    pytest.param(EmbeddedBackend, id="embedded"),
    pytest.param(RealBackend, id="real", marks=pytest.mark.real),
]

#: The RPC key of the agent in `with_auth`.
AUTH_KEY = "s3cret é"


def _run_agents(
    request: pytest.FixtureRequest, tags: list[dict[str, str]], **options: str
) -> Iterator[Harness]:
    """Start one agent for each set of tags, and stop them afterwards."""
    backend = request.param(tags, **options)
    harness = Harness(backend)
    yield harness
    harness.disconnect()
    backend.close()


@pytest.fixture(params=BACKENDS)
def single(request: pytest.FixtureRequest) -> Iterator[Harness]:
    # With the profile "lan", a join may take 10 s instead of 1 s.
    yield from _run_agents(request, [{}], profile="lan")


@pytest.fixture(params=BACKENDS)
def pair(request: pytest.FixtureRequest) -> Iterator[Harness]:
    yield from _run_agents(request, [{}, {}])


@pytest.fixture(params=BACKENDS)
def three_agents(request: pytest.FixtureRequest) -> Iterator[Harness]:
    yield from _run_agents(request, [{}, {}, {}])


@pytest.fixture(params=BACKENDS)
def encrypted(request: pytest.FixtureRequest) -> Iterator[Harness]:
    """Two agents with encrypted gossip."""
    yield from _run_agents(request, [{}, {}], encrypt_key=new_encrypt_key())


@pytest.fixture(params=BACKENDS, scope="session")
def _shared(request: pytest.FixtureRequest) -> Iterator[Harness]:
    tags = [{"role": "web", "dc": "east"}, {"role": "db"}]
    yield from _run_agents(request, tags, profile="lan")  # for joins, as in `single`


@pytest.fixture(params=BACKENDS, scope="session")
def _with_auth(request: pytest.FixtureRequest) -> Iterator[Harness]:
    yield from _run_agents(request, [{}], auth_key=AUTH_KEY)


@pytest.fixture
def shared(_shared: Harness) -> Iterator[Harness]:
    """
    Two agents with tags, which are shared by all tests that do not change members.

    A query of an earlier test may still arrive, so wait only for a name that no other test uses.
    """
    yield _shared
    _shared.disconnect(keep_streams=True)  # Serf can crash if a stream ends during a delivery


@pytest.fixture
def with_auth(_with_auth: Harness) -> Iterator[Harness]:
    """One agent whose RPC needs `AUTH_KEY`."""
    yield _with_auth
    _with_auth.disconnect()
