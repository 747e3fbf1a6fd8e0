"""Connect to an agent behind a TLS proxy, with an endpoint or with an endpoint string."""

from __future__ import annotations

import asyncio
import datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from twisted.internet.endpoints import SSL4ServerEndpoint, TCP4ClientEndpoint, wrapClientTLS
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.internet.ssl import Certificate, PrivateCertificate, optionsForClientTLS
from twisted.internet.threads import deferToThread

import txserf
from tests.agents import Agent
from tests.in_reactor import in_reactor, reactor
from tests.real.conftest import Listen, NewClient
from tests.real.helpers import Proxy, ResponseRecorder, fails, round_trip
from tests.real.service_process import ServiceLauncher


def new_certificate() -> PrivateCertificate:
    """Make a self-signed certificate for ``localhost``."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "localhost")])
    now = datetime.datetime.now(datetime.timezone.utc)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    with_key: PrivateCertificate = PrivateCertificate.loadPEM(
        certificate.public_bytes(pem) + private_pem(key)
    )
    return with_key


def private_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    pem = serialization.Encoding.PEM
    pkcs8 = serialization.PrivateFormat.PKCS8
    return key.private_bytes(pem, pkcs8, serialization.NoEncryption())


@pytest.fixture(scope="module")
def certificate() -> PrivateCertificate:
    return new_certificate()


def tls_endpoint(address: str, trusted: Certificate) -> IStreamClientEndpoint:
    host, _, port = address.partition(":")
    options = optionsForClientTLS("localhost", trustRoot=trusted)
    return wrapClientTLS(options, TCP4ClientEndpoint(reactor, host, int(port)))


def listen_with_tls(listen: Listen, proxy: Proxy, certificate: PrivateCertificate) -> str:
    return listen(
        proxy, SSL4ServerEndpoint(reactor, 0, certificate.options(), interface="127.0.0.1")
    )


@in_reactor
async def test_a_stream_over_tls_survives_a_lost_connection(
    new_client: NewClient,
    shared_cluster: list[Agent],
    listen: Listen,
    certificate: PrivateCertificate,
) -> None:
    proxy = Proxy(shared_cluster[0])
    recorder = ResponseRecorder()
    address = listen_with_tls(listen, proxy, certificate)
    client = new_client(tls_endpoint(address, certificate), auto_reconnect=True)
    watch = client.stream(Type="user:tls").add_callback(recorder).watch()
    await round_trip(client)

    proxy.cut()
    await round_trip(client)
    await client.event(Name="tls", Coalesce=False).request()
    await recorder.until(lambda: len(recorder.records) == 1)

    client.disconnect()
    await fails(watch, txserf.Closed)


@in_reactor
async def test_an_untrusted_certificate_is_a_connect_error(
    new_client: NewClient,
    shared_cluster: list[Agent],
    listen: Listen,
    certificate: PrivateCertificate,
) -> None:
    address = listen_with_tls(listen, Proxy(shared_cluster[0]), certificate)
    client = new_client(tls_endpoint(address, new_certificate()))
    error = await fails(client.members().request(), txserf.ConnectError)
    assert "certificate verify failed" in str(error)


def use_blocking(host: txserf.Host) -> dict[str, str]:
    with txserf.blocking.Serf(host) as serf:
        serf.set_tags({"style": "blocking"})  # on a second connection
        return dict(serf.me().tags)


def use_asyncio(host: txserf.Host) -> dict[str, str]:
    async def main() -> dict[str, str]:
        async with txserf.aio.Serf(host) as serf:
            await serf.set_tags({"style": "asyncio"})
            return dict((await serf.me()).tags)

    return asyncio.run(main())


@in_reactor
async def test_a_host_with_tls_works_in_every_style(
    agent: Agent, listen: Listen, certificate: PrivateCertificate
) -> None:
    port = int(listen_with_tls(listen, Proxy(agent), certificate).partition(":")[2])
    tls = optionsForClientTLS("localhost", trustRoot=certificate)
    host = txserf.Host("localhost", port, tls=tls)

    async with txserf.Serf(host, reactor=reactor) as serf:
        await serf.set_tags({"style": "twisted"})
    assert (await deferToThread(use_blocking, host))["style"] == "blocking"
    assert (await deferToThread(use_asyncio, host))["style"] == "asyncio"


# -- twistd txserf --agent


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
    port = listen_with_tls(listen, Proxy(agent), certificate).partition(":")[2]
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
