"""Members as people see them, and as Prometheus reads them."""

from __future__ import annotations

import re
from typing import Any

from txserf.connection.hosts import address_label
from txserf.rpc.model import Member

_NO_LABEL = re.compile("[^A-Za-z0-9_]")


def name_order(member: Member) -> str:
    """Return a key that sorts ``n2`` before ``n10``."""
    return re.sub("[0-9]+", lambda digits: digits[0].zfill(20), member.name)


def format_address(member: Member) -> str:
    """Return the address and port of a member, or an empty text if it has no address."""
    return "" if member.address is None else address_label(str(member.address), member.port)


def format_tags(member: Member) -> str:
    """Return the tags of a member, such as ``role=web,zone=a``."""
    return ",".join(f"{key}={value}" for key, value in sorted(member.tags.items()))


def prometheus_target(member: Member, port: int | None) -> dict[str, Any] | None:
    """
    Return a member as a target for the ``file_sd`` or ``http_sd`` of Prometheus.

    :param port: the port of the target, if there is one.
    :returns: the target, or None for a member without a port or an address.
    """
    if member.address is None or port is None:
        return None
    labels = {"__meta_serf_name": member.name, "__meta_serf_status": str(member.status)}
    for tag, value in sorted(member.tags.items()):
        labels[f"__meta_serf_tag_{_NO_LABEL.sub('_', tag)}"] = value
    return {"targets": [address_label(str(member.address), port)], "labels": labels}
