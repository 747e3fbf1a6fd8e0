"""
Refuses the TLS certificates that Twisted 26 accepts by mistake.

Delete this module when ``setup.cfg`` requires a Twisted whose ``_verifyCB`` refuses them itself.
"""

from contextlib import suppress
from typing import Any

from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.python.failure import Failure

from txserf._support.reasons import reason_text


def require_alt_name(transport: Any) -> None:
    """
    End a TLS connection if the names in its certificate cannot be compared with the host's name.

    Twisted 26 refuses a certificate for another name. But if the comparison itself raises an error,
    as for a missing or malformed name, Twisted accepts the certificate. So repeat the comparison.
    """
    try:
        from service_identity import VerificationError
        from service_identity.pyopenssl import verify_hostname

        connection = transport.getHandle()
        name = (connection.get_servername() or b"").decode()
        if not name or isIPAddress(name) or isIPv6Address(name):
            name = "unknown"  # the worst case: service_identity 24 fails for a name without a dot
        with suppress(VerificationError):  # a mismatch is up to Twisted, or to the program's check
            verify_hostname(connection, name)
    except Exception as error:
        message = f"cannot verify its certificate's subjectAltName: {reason_text(error)}"
        _refuse_certificate(transport, Failure(ValueError(message)))


def _refuse_certificate(transport: Any, reason: Failure) -> None:
    """End a TLS connection, and discard the RPC key that waits in its buffer."""
    # Only the undocumented ``failVerification`` passes a reason on. With ``connectSSL()``, the
    # transport is the socket, and TLS is its protocol.
    for layer in (transport, getattr(transport, "protocol", None)):
        if fail_verification := getattr(layer, "failVerification", None):
            fail_verification(reason)
            return
    transport.abortConnection()  # as safe, but the reason is lost
