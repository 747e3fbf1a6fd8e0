"""
Runs event handler scripts in the same way as ``serf agent -event-handler``.

Scripts get the same environment and input as from Serf's agent, and their output has the same effect. Names and
payloads of events are never part of a command line, because strangers write them.

The rules are from Serf's files ``cmd/serf/command/agent/invoke.go`` and ``event_handler.go``.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

import attrs
from twisted.internet.defer import Deferred

from txserf.connection.hosts import Host
from txserf.errors import InvalidRequest
from txserf.rpc.codec import as_bytes
from txserf.rpc.filters import EventFilter, parse_filter
from txserf.rpc.model import Event, IPAddress, MemberEvent, QueryEvent, UserEvent
from txserf.system import processes
from txserf.system.processes import ScriptFailed


def parse_spec(spec: str) -> tuple[tuple[EventFilter, ...], str]:
    """
    Split ``SCRIPT`` or ``FILTER=SCRIPT`` at the first ``=``.

    :returns: the elements of the filter, and the script, which is a shell command.
    :raises InvalidRequest: for an unknown event type or a missing script. The message does not repeat *spec*.
    """
    if not isinstance(spec, str):
        raise InvalidRequest(
            f"it must be text such as 'user:deploy=./deploy.sh', not {type(spec).__name__}"
        )
    first, equals, rest = spec.partition("=")
    filters, command = (first, rest) if equals else ("", first)
    if not command.strip():
        raise InvalidRequest("the script is missing; write FILTER=SCRIPT")
    if "\0" in command:
        raise InvalidRequest("the script contains a NUL character")
    return parse_filter(filters or "*"), command


def what_is_wrong(command: str, folder: str = ".") -> str | None:
    """
    Check whether a script can run, if its first word is a path.

    :param folder: the working directory of the script.
    :returns: the reason why it cannot run, or None.
    """
    words = command.split()
    if not words or "/" not in words[0] or set(words[0]) & set("'\"\\$`;&|<>(){}*?[~="):
        return None  # only a shell can interpret this
    path = os.path.join(folder, words[0])
    if not os.path.exists(path):
        return f"{words[0]} does not exist"
    if os.path.isdir(path) or not os.access(path, os.X_OK):
        return f"{words[0]} is not executable"
    return None


# -- the input of a script


@attrs.frozen
class LocalNode:
    """The name and tags of the agent's own node, and the address of its RPC."""

    name: str
    tags: Mapping[str, str]
    agent: Host | None = attrs.field(default=None, eq=False)

    @classmethod
    def from_stats(
        cls, stats: Mapping[str, Mapping[str, str]], agent: Host | None = None
    ) -> LocalNode:
        """Create it from the reply to ``stats``."""
        return cls(stats.get("agent", {}).get("name", ""), stats.get("tags", {}), agent)


def _variable(tag: str) -> str:
    # Like Go, convert each letter separately. One whose upper case has two letters, such as ß, becomes an underscore.
    letters = (letter.upper() for letter in tag)
    return "".join(
        c if len(c) == 1 and ((c.isascii() and c.isalnum()) or c == "_") else "_" for c in letters
    )


def variables(event: Event, myself: LocalNode, *, rpc_auth: bool = False) -> dict[bytes, bytes]:
    """
    Return the environment variables that describe an event and the agent.

    :param rpc_auth: whether to include the key of the agent.
    :raises ScriptFailed: if a value contains a NUL character, which is impossible in an environment variable.
    """
    found = {
        "SERF_EVENT": event.type,
        "SERF_SELF_NAME": myself.name,
        "SERF_SELF_ROLE": myself.tags.get("role", ""),
    }
    agent = myself.agent
    if agent is not None and agent.endpoint is not None:
        # Other programs cannot use the endpoint, and an inherited value names another agent.
        found["SERF_RPC_ADDR"] = ""
    elif agent is not None:
        found["SERF_RPC_ADDR"] = agent.label
        if rpc_auth and agent.auth_key is not None:
            found["SERF_RPC_AUTH"] = agent.auth_key
    for tag, value in myself.tags.items():
        found[f"SERF_TAG_{_variable(tag)}"] = value
    if isinstance(event, UserEvent):
        found |= {"SERF_USER_EVENT": event.name, "SERF_USER_LTIME": str(event.ltime)}
    elif isinstance(event, QueryEvent):
        found |= {"SERF_QUERY_NAME": event.name, "SERF_QUERY_LTIME": str(event.ltime)}
    for variable, value in found.items():
        if "\0" in value:
            raise ScriptFailed(f"not started: {variable} would contain a NUL character")
    return {as_bytes(variable): as_bytes(value) for variable, value in found.items()}


def standard_input(event: Event) -> bytes:
    """Return the input of a script: the payload, or a line for each member."""
    if isinstance(event, MemberEvent):
        return b"".join(
            _line(member.name, member.address, member.tags.get("role", ""), member.tags)
            for member in event.members
        )
    payload = event.payload
    return payload + b"\n" if payload and not payload.endswith(b"\n") else payload


def _line(name: str, address: IPAddress | None, role: str, tags: Mapping[str, str]) -> bytes:
    def clean(text: str) -> str:
        return text.replace("\t", "\\t").replace("\n", "\\n")

    pairs = ",".join(f"{tag}={value}" for tag, value in tags.items())
    fields = (clean(name), "<nil>" if address is None else str(address), clean(role), clean(pairs))
    return as_bytes("\t".join(fields) + "\n")


def run(
    reactor: Any, command: str, event: Event, myself: LocalNode, *, rpc_auth: bool = False
) -> Deferred[bytes]:
    """
    Run a script for an event.

    :param command: a shell command.
    :param rpc_auth: whether the script may see the key of the agents. See `Router.add_script`.
    :returns: a Deferred of the last 8,192 bytes of the output. It fires when the script has exited and its output is
        closed. It fails with `ScriptFailed` if the exit code is not 0. Cancelling it kills the script and its process
        group.
    :raises ScriptFailed: at the call, if the script cannot be started.
    """
    environment = processes.inherited_environment(rpc_auth) | variables(
        event, myself, rpc_auth=rpc_auth
    )
    if environment.get(b"SERF_RPC_ADDR"):
        # The command txserf would prefer this variable, and change the tags of another node.
        environment.pop(b"TXSERF_CLUSTER", None)
    return processes.run_shell(reactor, command, standard_input(event), environment)
