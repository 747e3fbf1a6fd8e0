"""Tests ``web.py`` with an embedded cluster. Run it with ``python -m pytest test_web.py``."""

import pytest
import web
from fastapi.testclient import TestClient

import txserf


@pytest.fixture
def client(serf_cluster):
    serf_cluster.add("web-1", tags={"role": "web"})
    web.serf = txserf.aio.Serf(serf_cluster.endpoints())
    web.view = txserf.aio.ClusterView(web.serf)
    with TestClient(web.app) as client:
        yield client


def names(client):
    return [member["name"] for member in client.get("/members?role=web").json()]


def test_the_members_of_a_role_are_listed(client):
    assert names(client) == ["web-1"]


def test_a_role_is_not_a_pattern(client):
    assert client.get("/members?role=.*").json() == []


def test_a_member_that_has_failed_is_not_listed(client, serf_cluster):
    client.portal.call(serf_cluster.fail, "web-1")  # on the application's event loop
    client.portal.call(web.view.wait_for, lambda alive: len(alive) == 1)  # only n1 is left
    assert names(client) == []
