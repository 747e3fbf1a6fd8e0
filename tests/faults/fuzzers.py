"""Fuzzed peers: an agent that says anything to a program, and a stranger that sends anything to an embedded agent."""

from __future__ import annotations

import random
from typing import Any

from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure

import txserf
from tests.fakes import DONE, MEMBER, MEMBERS, answer, user_event
from tests.faults.checker import Witness
from tests.faults.environments import MemoryWorld
from tests.faults.fuzz_data import (
    AGENT_LIMIT,
    STRANGER_LIMIT,
    any_value,
    bounded,
    broken_bytes,
    changed,
)
from tests.faults.proxy import in_memory, no_faults
from tests.faults.recorders import packed, unpacker
from tests.faults.scenarios import AUTH_KEY, SECRETS, Report, random_steps, report
from tests.faults.workloads import BACK, CONNECT, PROGRAMS

# -- an agent that says anything

_RING = {"Messages": {}, "Keys": {"a2V5": 1}, "NumNodes": 1, "NumErr": 0, "NumResp": 1}
_COORDINATE = {"Adjustment": 0.0, "Error": 1.5, "Height": 1e-5, "Vec": [0.0] * 8}

#: What a well-behaved agent replies, for the commands whose replies have a body.
_REPLIES: dict[str, Any] = {
    "members": MEMBERS, "members-filtered": MEMBERS, "join": {"Num": 1}, "stats": {"agent": {"name": "n1"}},
    "get-coordinate": {"Coord": _COORDINATE, "Ok": True}, "list-keys": _RING, "install-key": _RING,
    "use-key": _RING, "remove-key": _RING,
}  # fmt: skip
_RECORDS: dict[str, list[Any]] = {
    "stream": [
        user_event(),
        {"Event": "query", "ID": 1, "LTime": 1, "Name": "load", "Payload": b"x"},
        {"Event": "member-join", "Members": [MEMBER]},
    ],
    "monitor": [{"Log": "2026/11/24 00:47:08 [INFO] agent: Serf agent starting"}],
    "query": [answer("n1", None, "ack"), answer("n1", b"x"), DONE],
}


class _HostileAgent(Protocol):
    """An agent's end of a connection. It answers in order at first, and at any moment something else."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._objects = unpacker()
        self._streams: list[tuple[int, str]] = []
        self._polite = rng.randrange(12)  # requests that are answered as they should be

    def dataReceived(self, data: bytes) -> None:
        assert self.transport is not None
        self._objects.feed(data)
        for value in self._objects:
            if isinstance(value, dict) and "Command" in value:
                said = self._answer(value["Command"], value["Seq"])
                self.transport.write(said)
                if not said and self._rng.random() < 0.3:
                    self.transport.loseConnection()

    def _answer(self, command: str, seq: int) -> bytes:
        rng = self._rng
        self._polite -= 1
        objects: list[Any] = [{"Error": "", "Seq": seq}]
        if command in _REPLIES:
            objects.append(_REPLIES[command])
        if command in _RECORDS:
            self._streams.append((seq, command))
        for opened, kind in self._streams:
            for _ in range(rng.randrange(4)):
                objects += [{"Error": "", "Seq": opened}, rng.choice(_RECORDS[kind])]
        if self._polite > 0:
            return packed(*objects)
        return self._broken(seq, objects, greeting=command in ("handshake", "auth"))

    def _broken(self, seq: int, objects: list[Any], *, greeting: bool) -> bytes:
        rng = self._rng
        how = 8 if greeting and rng.random() < 0.3 else rng.randrange(10)
        if how <= 3:
            place = rng.randrange(len(objects))
            objects[place] = changed(rng, objects[place])
        elif how == 4:
            del objects[rng.randrange(len(objects))]
        elif how == 5:
            objects.insert(rng.randrange(len(objects) + 1), any_value(rng))
        elif how == 6:
            refusal = rng.choice(("no", "Authentication required", "Handshake required"))
            objects = [{"Error": refusal, "Seq": seq}]
        elif how == 7:
            return packed(*objects)[: rng.randrange(len(packed(*objects)))]
        elif how == 8:
            return packed(*objects[: rng.randrange(len(objects))]) + broken_bytes(
                rng, deep=greeting
            )
        else:
            return b""
        return packed(*objects)


def hostile_agent(seed: str) -> Report:
    """Run a program against an agent that says anything: its calls end, with our errors only."""
    rng = random.Random(seed)
    world = MemoryWorld(no_faults, 1, AUTH_KEY)
    endpoint = in_memory(world.clock, lambda: _HostileAgent(rng), "a hostile agent")
    world.hosts = [txserf.Host(endpoint=endpoint, auth_key=AUTH_KEY)]
    face = rng.choice(list(PROGRAMS))
    witness = Witness(world.clock, SECRETS)
    program = PROGRAMS[face](world, witness, rng, "e", True)
    steps = [step for step in random_steps(rng, face, rng.randrange(3, 20)) if step != "collect"]

    async def whole() -> None:
        program.begin()
        await program.take(steps)
        await world.until(lambda: not witness.under_way, program.query_limit)
        witness.check_fired(all_of_them=False)
        witness.watch("the end", program.end(), CONNECT + 2.0)
        await world.until(lambda: all(each.fired for each in witness.watched), BACK)
        witness.check_fired(all_of_them=True)

    return report(f"{face}, an agent of seed {seed}", witness, world, whole())


# -- a stranger at an embedded agent


class _Stranger(Protocol):
    """Sends bytes, and reads nothing of what comes."""

    lost = False

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.lost = True


_REQUESTS: list[tuple[str, Any]] = [
    ("auth", {"AuthKey": AUTH_KEY}), ("stream", {"Type": "*"}), ("monitor", {"LogLevel": "DEBUG"}),
    ("members", None), ("members-filtered", {"Name": "n.*", "Tags": {"role": "(a|b)*"}, "Status": ""}),
    ("query", {"Name": "x", "FilterTags": {}, "FilterNodes": ["n1"], "RequestAck": True, "Timeout": 10**7}),
    ("event", {"Name": "e", "Payload": b"x", "Coalesce": True}), ("tags", {"Tags": {"a": "1"}, "DeleteTags": ["b"]}),
    ("join", {"Existing": ["127.0.0.1:7947"], "Replay": True}), ("respond", {"ID": 1, "Payload": b""}),
    ("force-leave", {"Node": "n9", "Prune": True}), ("stop", {"Stop": 2}), ("list-keys", None), ("stats", None),
    ("install-key", {"Key": "AAAAAAAAAAAAAAAAAAAAAA=="}), ("get-coordinate", {"Node": "n1"}),
]  # fmt: skip


def _strange_bytes(rng: random.Random) -> bytearray:
    """Make requests of which some are broken."""

    def request(number: int) -> bytes:
        command, body = rng.choice(_REQUESTS)
        objects = [{"Command": command, "Seq": number}, *([] if body is None else [body])]
        if rng.random() < 0.5:
            place = rng.randrange(len(objects))
            objects[place] = changed(rng, objects[place])
        return packed(*objects)

    greeting = [
        packed({"Command": "handshake", "Seq": 1}, {"Version": 1}),
        packed({"Command": "auth", "Seq": 1}, {"AuthKey": AUTH_KEY}),
    ]
    pieces = greeting[: rng.randrange(3)] + [
        request(number) for number in range(2, rng.randrange(3, 12))
    ]
    if rng.random() < 0.5:
        pieces.insert(rng.randrange(len(pieces) + 1), broken_bytes(rng, deep=True))
    data = bytearray(b"".join(pieces))
    for _ in range(rng.choice((0, 0, 1, 3))):
        data[rng.randrange(len(data))] = rng.randrange(256)
    return data


def stranger(seed: str) -> Report:
    """Send anything to an embedded agent: it logs no failure, and answers the next client."""
    rng = random.Random(seed)
    world = MemoryWorld(no_faults, 1, rng.choice((None, AUTH_KEY)))
    witness = Witness(world.clock)
    serf = txserf.Serf(
        [txserf.Host(endpoint=world.agent, auth_key=world.auth_key)], reactor=world.clock
    )
    data = _strange_bytes(rng)

    async def whole() -> None:
        one = await world.agent.connect(Factory.forProtocol(_Stranger))
        assert isinstance(one, _Stranger) and one.transport is not None
        while data and not one.lost:
            cut = rng.randrange(1, len(data) + 1)
            one.transport.write(bytes(data[:cut]))
            del data[:cut]
            await world.wait(rng.choice((0.0, 0.01, 1.0)))
        asked = witness.watch("members", serf.members(timeout=5.0), 5.0)
        await world.until(lambda: not witness.under_way, 10.0)
        if asked.outcome != "success":
            witness.accuse(f"the next client was told {asked.outcome}")
        one.transport.loseConnection()
        witness.watch("the end", serf.close(), 1.0)
        await world.until(lambda: one.lost and not witness.under_way, 10.0)
        witness.check_fired(all_of_them=True)

    return report(f"a stranger of seed {seed}", witness, world, whole())


#: Each takes a seed and returns a `Report`. The same seed does the same again.
FUZZERS = {
    "a hostile agent": bounded(hostile_agent, AGENT_LIMIT),
    "a stranger at an embedded agent": bounded(stranger, STRANGER_LIMIT),
}
