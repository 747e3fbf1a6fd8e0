"""Certificates, and a TLS proxy in front of a real agent."""

import datetime
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from twisted.internet.abstract import isIPAddress
from twisted.internet.endpoints import SSL4ServerEndpoint
from twisted.internet.ssl import PrivateCertificate

from tests.helpers.agent_proxy import Proxy
from tests.helpers.in_reactor import reactor
from tests.helpers.real_fixtures import Listen


def new_certificate(*, alt_name: str | None = "localhost") -> PrivateCertificate:
    """Make a self-signed certificate whose common name is ``localhost``."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "localhost")])
    now = datetime.datetime.now(datetime.UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=1))
    )
    if alt_name is not None:
        is_address = isIPAddress(alt_name)
        entry = x509.IPAddress(ip_address(alt_name)) if is_address else x509.DNSName(alt_name)
        extension = x509.SubjectAlternativeName([entry])
        builder = builder.add_extension(extension, critical=False)
    certificate = builder.sign(key, hashes.SHA256())

    pem = serialization.Encoding.PEM
    pkcs8 = serialization.PrivateFormat.PKCS8
    private_key = key.private_bytes(pem, pkcs8, serialization.NoEncryption())
    with_key: PrivateCertificate = PrivateCertificate.loadPEM(
        certificate.public_bytes(pem) + private_key
    )
    return with_key


def listen_with_tls(
    listen: Listen, proxy: Proxy, certificate: PrivateCertificate, *clients: PrivateCertificate
) -> int:
    """Start a TLS proxy, and return its port. With *clients*, it admits only their certificates."""
    options = certificate.options(*clients)
    address = listen(proxy, SSL4ServerEndpoint(reactor, 0, options, interface="127.0.0.1"))
    return int(address.partition(":")[2])
