"""TLS for a factory and for ``--agent``. ``test_styles.py`` tests it for `txserf.Serf`."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol, wrapClientTLS
from twisted.internet.ssl import Certificate, PrivateCertificate, optionsForClientTLS
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory

import txserf
from tests.agents import Agent
from tests.in_reactor import in_reactor, reactor
from tests.real.certificates import listen_with_tls, new_certificate
from tests.real.conftest import Listen
from tests.real.helpers import Proxy, fails
from tests.real.service_process import ServiceLauncher


@pytest.fixture(scope="module")
def certificate() -> PrivateCertificate:
    return new_certificate()


@in_reactor
async def test_a_factory_with_tls_sends_its_key_only_over_tls(
    auth_agent: Agent, listen: Listen, certificate: PrivateCertificate
) -> None:
    tls = optionsForClientTLS("localhost", trustRoot=certificate)
    host = txserf.Host("localhost", auth_key=auth_agent.rpc_auth, tls=tls)

    plain = txserf.SerfClientFactory(host)
    reactor.connectTCP("127.0.0.1", int(auth_agent.rpc.partition(":")[2]), plain)
    await fails(plain.when_connected(), txserf.AuthenticationError)

    secure = txserf.SerfClientFactory(host)
    port = listen_with_tls(listen, Proxy(auth_agent), certificate)
    reactor.connectSSL("127.0.0.1", port, secure, tls)
    await (await secure.when_connected()).call("members")
    await secure.disconnect()


@pytest.mark.parametrize(
    "kind", ["Host", "endpoint", "connectSSL", "closing", "subclass", "wrapper"]
)
@in_reactor
async def test_a_certificate_without_an_alt_name_is_not_valid_for_every_host(
    auth_agent: Agent, listen: Listen, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr("twisted.internet._sslverify._log", Mock())  # it logs a failure
    nameless = new_certificate(has_alt_name=False)
    proxy = Proxy(auth_agent)
    received: list[bytes] = []
    monkeypatch.setattr(proxy, "reader", lambda direction: received.append)
    port = listen_with_tls(listen, proxy, nameless)

    tls = optionsForClientTLS("agent.example", trustRoot=nameless)
    host = txserf.Host("127.0.0.1", port, tls=tls)
    if kind == "endpoint":  # as for --agent tls:...
        host = txserf.Host(
            endpoint=wrapClientTLS(tls, TCP4ClientEndpoint(reactor, "127.0.0.1", port))
        )
    factory = txserf.SerfClientFactory(host, auth_key=auth_agent.rpc_auth)
    factory.maxRetries = 0
    if kind == "subclass":  # without super()
        monkeypatch.setattr(txserf.SerfProtocol, "handshakeCompleted", lambda _: None)
    if kind == "wrapper":  # it does not pass on ``handshakeCompleted``
        wrapper = ProtocolWrapper(WrappingFactory(factory), factory.buildProtocol(None))
        monkeypatch.setattr(factory, "buildProtocol", lambda _: wrapper)
    if kind == "closing":  # the RPC key is already waiting in the transport
        endpoint = wrapClientTLS(tls, TCP4ClientEndpoint(reactor, "127.0.0.1", port))
        protocol = await connectProtocol(endpoint, txserf.SerfProtocol(auth_key="s3cret"))
        protocol.close()
        await protocol.when_closed()
        assert received == []
        return
    if kind == "connectSSL":
        reactor.connectSSL("127.0.0.1", port, factory, tls)
    else:
        factory.start()

    error = await fails(factory.when_connected(), txserf.ConnectError)
    assert "subjectAltName" in str(error)
    assert received == []


@in_reactor
async def test_an_older_twisted_needs_no_recent_service_identity(
    agent: Agent, listen: Listen, monkeypatch: pytest.MonkeyPatch, certificate: PrivateCertificate
) -> None:
    monkeypatch.setattr("txserf._core.connection.protocol.TWISTED_YEAR", 24)
    monkeypatch.delattr("service_identity.pyopenssl.extract_patterns")
    port = listen_with_tls(listen, Proxy(agent), certificate)
    tls = optionsForClientTLS("localhost", trustRoot=certificate)

    factory = txserf.SerfClientFactory()
    factory.maxRetries = 0
    reactor.connectSSL("127.0.0.1", port, factory, tls)
    await factory.when_connected()
    await factory.disconnect()


def test_options_that_check_no_name_are_refused(certificate: PrivateCertificate) -> None:
    with pytest.raises(txserf.InvalidHostURL, match="optionsForClientTLS"):
        txserf.Host(tls=certificate.options())


def trust(folder: Path, certificate: Certificate) -> str:
    """Write a certificate, and return the options of an endpoint string that trusts it."""
    folder.mkdir()
    (folder / "trusted.pem").write_bytes(certificate.dumpPEM())
    return f"trustRoots={folder}"


@in_reactor
async def test_an_endpoint_string_connects_only_with_the_right_certificate(
    start_service: ServiceLauncher,
    agent: Agent,
    listen: Listen,
    tmp_path: Path,
    certificate: PrivateCertificate,
) -> None:
    port = listen_with_tls(listen, Proxy(agent), certificate)
    name = f"tls:localhost:{port}"

    right = start_service("--agent", f"{name}:{trust(tmp_path / 'right', certificate)}")
    await right.wait_for_line("member")
    await right.wait_for_log(f"connected to {name}\n")

    wrong = start_service("--agent", f"{name}:{trust(tmp_path / 'wrong', new_certificate())}")
    await wrong.wait_for_log(f"cannot connect to {name}: ")
    await wrong.wait_for_log("certificate verify failed")
    assert wrong.lines == []

    for service in (right, wrong):
        assert str(tmp_path) not in service.log


@in_reactor
async def test_a_reload_reads_the_certificates_again(
    start_service: ServiceLauncher,
    agent: Agent,
    listen: Listen,
    tmp_path: Path,
    certificate: PrivateCertificate,
) -> None:
    name = f"tls:localhost:{listen_with_tls(listen, Proxy(agent), certificate)}"
    service = start_service("--agent", f"{name}:{trust(tmp_path / 'roots', new_certificate())}")
    await service.wait_for_log("certificate verify failed")

    (tmp_path / "roots" / "trusted.pem").write_bytes(certificate.dumpPEM())
    service.process.signalProcess("HUP")
    await service.wait_for_log(f"connected to {name}\n")
