"""`blocking.Client` behaves as programs for serf-python expect."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import txserf.blocking as serf
from tests.agents import holds_in_time
from txserf import Response


@pytest.fixture
def client(blocking_cluster: serf.EmbeddedCluster) -> Iterator[serf.Client]:
    with serf.Client(blocking_cluster.endpoints()) as client:
        yield client


def test_every_thread_has_its_own_queue(client: serf.Client) -> None:
    client.members()
    with ThreadPoolExecutor() as pool:
        (stats,) = pool.submit(lambda: client.stats().request(30)).result()
    (members,) = client.request(30)
    assert "agent" in stats.body
    assert "Members" in members.body


def test_the_time_of_a_callback_does_not_count(client: serf.Client) -> None:
    def outlast_the_timeout(_: Response) -> None:
        assert threading.current_thread() is caller
        client.stream().request(timeout=1)

    caller = threading.current_thread()
    client.connect()
    client.members().add_callback(outlast_the_timeout)
    assert client.request(timeout=1).is_success


def test_a_stop_that_a_callback_has_queued_ends_the_watch(client: serf.Client) -> None:
    client.stream().add_callback(lambda response: client.stop(Stop=response.seq))
    assert client.watch().is_success


def test_no_callback_runs_after_stop_receive_data(client: serf.Client) -> None:
    seen = []

    def stop(response: Response) -> None:
        seen.append(response)
        raise serf._exception.StopReceiveData

    client.stream().add_callback(stop).members().add_callback(stop).watch()
    assert len(seen) == 1


def test_an_error_in_a_callback_is_raised_and_the_client_stays_usable(client: serf.Client) -> None:
    with pytest.raises(ZeroDivisionError):
        client.stream().add_callback(lambda _: 1 / 0).watch()
    assert client.members().request(30).is_success


def test_it_can_disconnect_after_the_responses(
    client: serf.Client, blocking_cluster: serf.EmbeddedCluster
) -> None:
    assert client.members().disconnect(wait=True).request(30)[0].is_success
    assert holds_in_time(lambda: blocking_cluster.agents["n1"].connections == 0)


def test_connect_raises_without_an_agent(
    client: serf.Client, blocking_cluster: serf.EmbeddedCluster
) -> None:
    blocking_cluster.fail("n1")
    with pytest.raises(serf.ConnectError):
        client.connect()


@pytest.mark.serf_cluster(auth_key="right")
def test_only_the_right_key_is_accepted(client: serf.Client) -> None:
    with pytest.raises(serf.AuthenticationError):
        client.auth(AuthKey="wrong").request(30)
    assert client.auth(AuthKey="right").request(30).is_success
