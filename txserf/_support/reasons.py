"""The reasons of failures as text, for logs and error messages."""

from collections.abc import Iterable
from typing import Any

from twisted.internet import defer
from twisted.internet import error as network
from twisted.python.failure import Failure
from twisted.python.reflect import safe_str

from txserf._support.text import encodable


def reason_text(reason: Failure | BaseException) -> str:
    """Return the reason of a failure in one line, for a log or another error."""
    error: Any = reason
    if isinstance(reason, Failure):
        error = reason.value

    short_texts: dict[type, str] = {
        network.ConnectionRefusedError: "connection refused",
        network.ConnectionDone: "the other side closed the connection",
        network.ConnectionLost: "the connection was interrupted",
        network.TimeoutError: "no answer in time",
        defer.TimeoutError: "no answer in time",
    }
    if type(error) in short_texts:
        return short_texts[type(error)]
    if isinstance(error, ImportError) and error.name == "service_identity":
        return "Twisted needs service_identity beside pyOpenSSL; run: pip install service_identity"

    if getattr(error, "osError", None):
        # Twisted's own text is "An error occurred while connecting: 113: No route to host."
        message = error.args[0].lower()
    else:
        message = safe_str(error)
    text = " ".join(message.split()).removesuffix(".")
    return encodable(text) or type(error).__name__


def failures_text(failures: Iterable[tuple[str, BaseException]]) -> str:
    """Return ``HOST: REASON; HOST: REASON``, in one line, for `ConnectError.failures`."""
    parts = []
    for host, reason in failures:
        # Some reasons already name the host.
        text = reason_text(reason).removeprefix("lost the connection to ")
        text = text.removeprefix(host).lstrip(": ")
        parts.append(f"{host}: {text}")
    return "; ".join(parts)
