"""
The commands that wait for other nodes: join, leave, force-leave and tags.

They raise `Refused` with the error messages of Serf and memberlist.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Mapping

from txserf.embedded.limits import TAGS_LIMIT, too_large
from txserf.embedded.process import (
    BROADCAST_TIMEOUT,
    LEAVE_PROPAGATE_DELAY,
    AgentProcess,
    AgentState,
)
from txserf.embedded.queries import GOSSIP_INTERVAL, Refused

#: Seconds for which a join waits if an address does not answer.
TCP_TIMEOUT = 1.0

# -- joining


async def join(process: AgentProcess, addresses: Iterable[str], replay: bool) -> int:
    """Join the nodes at these gossip addresses, in order. Return how many worked."""
    if process.state is not AgentState.ALIVE:
        raise Refused("Serf can't Join after Leave or Shutdown")
    joined, failures = 0, []
    async with process.join_lock:
        for address in addresses:
            try:
                await _join_one(process, address, replay)
                joined += 1
            except Refused as failure:
                failures.append(f"\t* {failure}\n")
    if joined:
        process.log("INFO", f"agent: joined: {joined} nodes")
        process.broadcast_join()
    elif failures:
        count = f"{len(failures)} error{'s' if len(failures) > 1 else ''} occurred:"
        raise Refused(f"{count}\n{''.join(failures)}\n")
    return joined


async def _join_one(process: AgentProcess, address: str, replay: bool) -> None:
    ip, port = _resolve(address, process.seat.port)
    target = process.network.node_at(ip, port)
    where = f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"
    if target is None:
        raise Refused(f"Failed to join {ip}: dial tcp {where}: connect: connection refused")
    if target.frozen_at is not None or not process.network.connected(process, target):
        await process.scheduler.sleep(TCP_TIMEOUT)
        raise Refused(f"Failed to join {ip}: dial tcp {where}: i/o timeout")
    await process.scheduler.sleep(2 * process.seat.delay_to(target.seat))
    process.network.merge(process, target, replay=replay)


def _resolve(address: str, own_port: int) -> tuple[str, int]:
    """Return the IP address and the port in ``[NODE/]HOST[:PORT]``."""
    parts = re.fullmatch(r"(?:[^/]+/)?(\[.*\]|[^:]*)(?::(\d{1,5}))?", address)
    host = "" if parts is None else parts[1].strip("[]")
    port = own_port if parts is None or parts[2] is None else int(parts[2])
    try:
        return str(ipaddress.ip_address("127.0.0.1" if host == "localhost" else host)), port
    except ValueError:
        raise Refused(
            f"Failed to resolve {address}: lookup {host or address}: no such host"
        ) from None


# -- leaving


async def leave(process: AgentProcess) -> None:
    """Leave the cluster. The caller must end the agent afterwards, even on an error."""
    if process.state is AgentState.LEAVING:
        raise Refused("Leave already in progress")
    process.log("INFO", "agent: requesting graceful leave from Serf")
    process.state = AgentState.LEAVING
    knowledge, name = process.knowledge, process.name
    knowledge.refutes = False
    knowledge.leave_intent(name)
    if knowledge.others_alive():
        process.network.broadcast(process, lambda other: other.leave_intent(name))
        await process.scheduler.sleep(GOSSIP_INTERVAL)
    incarnation = process.seat.incarnation
    knowledge.dead(name)
    process.network.broadcast(process, lambda other: other.dead(name, incarnation))
    await process.gossip()
    await process.scheduler.sleep(LEAVE_PROPAGATE_DELAY)


async def force_leave(process: AgentProcess, node: str, prune: bool) -> None:
    """Mark a failed node as left. With *prune*, remove it from the list."""
    process.log("INFO", f"agent: Force leaving node: {node}")
    knowledge = process.knowledge
    knowledge.leave_intent(node, prune)
    # A node that was alive is now leaving for this agent. If it was the only other one, Serf sends no message.
    if knowledge.others_alive():
        seat = process.network.seats.get(node)
        if seat is not None and seat.node is not None:
            seat.node.watch()  # so that it can object
        process.network.broadcast(process, lambda other: other.leave_intent(node, prune))
        await process.scheduler.sleep(GOSSIP_INTERVAL)


# -- tags


async def set_tags(process: AgentProcess, new: Mapping[str, str], deleted: Iterable[str]) -> None:
    """Delete tags of the agent's node, and then set others."""
    gone = set(deleted)
    tags = {**{name: value for name, value in process.tags.items() if name not in gone}, **new}
    if too_large(tags, TAGS_LIMIT):
        raise Refused(f"Encoded length of tags exceeds limit of {TAGS_LIMIT} bytes")
    process.tags = tags
    process.seat.incarnation += 1
    if process.state is not AgentState.ALIVE:  # the other nodes ignore a node that is leaving
        await process.scheduler.sleep(BROADCAST_TIMEOUT)
        raise Refused("timeout waiting for update broadcast")
    process.broadcast_alive()
    await process.gossip()
