"""Members in the formats of ``--output``."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

from txserf.connection.hosts import port_number
from txserf.errors import encodable
from txserf.formatting.console import Cell
from txserf.formatting.members import format_address, format_tags, prometheus_target
from txserf.rpc.model import Member

#: The headings of `member_cells`.
MEMBER_HEADER = ("NAME", "ADDRESS", "STATUS", "TAGS")

# Members choose their own names, which may contain anything, even line breaks. Only these are host names.
_HOST_NAME = re.compile(r"[A-Za-z0-9_](?:[A-Za-z0-9._-]{0,251}[A-Za-z0-9_])?")
# Shells complete names without quoting them, so no character may have a meaning there.
_WORD = re.compile("(?!-)[A-Za-z0-9_.,:@%+/\x80-\U0010ffff-]+")
# These names mean this machine or a group. Ansible would apply the variables of such a host to the whole group.
_RESERVED = re.compile(
    r".*localhost.*|ip6-loopback|127\..*|all|ungrouped|(?:status|tag)_.*", re.IGNORECASE
)
_NO_GROUP = re.compile(r"[^A-Za-z0-9_]")


def member_cells(member: Member) -> list[Cell]:
    """Return the row of a member in a table."""
    status = str(member.status)
    return [
        (member.name, "member"),
        format_address(member) or "-",
        (status, status),
        format_tags(member),
    ]


def names(found: Iterable[str], left_out: list[str]) -> list[str]:
    """
    Return the names that a shell reads as one word, and not as an option or a command.

    :param left_out: receives a text for every other name.
    """
    words = []
    for name in found:
        if name.isprintable() and _WORD.fullmatch(name):
            words.append(name)
        else:
            left_out.append(f"{name!r} (not a single word)")
    return words


def hosts(members: Iterable[Member], left_out: list[str]) -> list[str]:
    """
    Return lines for /etc/hosts.

    :param left_out: receives a text for every member that is left out.
    """
    found = []
    for member in _with_host_names(members, left_out):
        if member.address is None:
            left_out.append(f"{member.name!r} (no address)")
        else:
            found.append(f"{member.address}\t{member.name}")
    return found


def _with_host_names(members: Iterable[Member], left_out: list[str]) -> list[Member]:
    found = []
    for member in members:
        if _HOST_NAME.fullmatch(member.name) is None:
            left_out.append(f"{member.name!r} (not a host name)")
        elif _RESERVED.fullmatch(member.name):
            left_out.append(f"{member.name!r} (a reserved name)")
        else:
            found.append(member)
    return found


def inventory(members: Iterable[Member], left_out: list[str]) -> dict[str, Any]:
    """
    Return an inventory for Ansible.

    It has a group for every status, such as ``status_alive``, and for every value of a tag, such as ``tag_role_web``.

    :param left_out: receives a text for every member and every tag that is left out.
    """
    variables: dict[str, dict[str, Any]] = {}
    groups: dict[str, list[str]] = {}
    for member in _with_host_names(members, left_out):
        # These keys have a special meaning in Ansible.
        special = [key for key in member.tags if key.startswith("__ansible")]
        left_out += [f"tag {key!r} of {member.name}" for key in special]
        tags = {key: value for key, value in member.tags.items() if key not in special}
        address = {} if member.address is None else {"ansible_host": _unsafe(str(member.address))}
        variables[member.name] = {
            **address,
            "serf_address": _unsafe(format_address(member)),
            "serf_status": _unsafe(str(member.status)),
            "serf_tags": {encodable(key): _unsafe(value) for key, value in tags.items()},
        }
        own = [f"status_{member.status}", *(f"tag_{key}_{value}" for key, value in tags.items())]
        for group in dict.fromkeys(_NO_GROUP.sub("_", group) for group in own):
            groups.setdefault(group, []).append(member.name)
    return {
        "_meta": {"hostvars": variables},
        "all": {"hosts": list(variables), "children": sorted(groups)},
        **{group: {"hosts": groups[group]} for group in sorted(groups)},
    }


def _unsafe(value: str) -> dict[str, str]:
    """Mark a value as unsafe, so that Ansible does not run it as a template."""
    return {"__ansible_unsafe": encodable(value)}


def targets(
    members: Iterable[Member], port: int | None = None, port_tag: str | None = None
) -> list[dict[str, Any]]:
    """
    Return the members as targets for the ``file_sd`` or ``http_sd`` of Prometheus.

    :param port: the port of all targets. Without *port* and *port_tag*, it is the member's gossip port.
    :param port_tag: the tag that contains the port. Members without this tag use *port*, or are left out.
    """
    found = []
    for member in members:
        own = port or member.port if port_tag is None else port
        if port_tag is not None and port_tag in member.tags:
            own = port_number(member.tags[port_tag])
        found.append(prometheus_target(member, own))
    return [entry for entry in found if entry is not None]
