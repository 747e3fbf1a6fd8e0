"""Two fuzzers: a hostile agent against txserf, and a hostile client against an embedded agent."""

import random
import tracemalloc
from collections.abc import Callable
from functools import partial
from typing import Any

import attrs
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure

import txserf
from tests.helpers.fakes import DONE, MEMBER, MEMBERS, answer, user_event
from tests.helpers.fault_proxy import memory_endpoint, no_faults
from tests.integration.faults.checker import Checker
from tests.integration.faults.environments import MemoryEnvironment
from tests.integration.faults.fuzz_data import invalid_bytes, mutate, random_value
from tests.integration.faults.recorders import new_unpacker, pack_all
from tests.integration.faults.scenarios import (
    AUTH_KEY,
    SECRETS,
    Report,
    random_steps,
    run_in_memory,
)
from tests.integration.faults.workloads import CONNECT_TIMEOUT, RECONNECT_TIMEOUT, WORKLOADS

# The peak memory of a run, in bytes. A run without a hostile peer takes 0.4 MiB.
_CLIENT_MEMORY_LIMIT = 16 * 2**20
_EMBEDDED_AGENT_MEMORY_LIMIT = 4 * 2**20

# -- a hostile agent

_KEY_REPLY = {"Messages": {}, "Keys": {"a2V5": 1}, "NumNodes": 1, "NumErr": 0, "NumResp": 1}
_COORDINATE = {"Adjustment": 0.0, "Error": 1.5, "Height": 1e-5, "Vec": [0.0] * 8}

#: What a well-behaved agent replies, for the commands whose replies have a body.
_REPLIES: dict[str, Any] = {
    "members": MEMBERS,
    "members-filtered": MEMBERS,
    "join": {"Num": 1},
    "stats": {"agent": {"name": "n1"}},
    "get-coordinate": {"Coord": _COORDINATE, "Ok": True},
    "list-keys": _KEY_REPLY,
    "install-key": _KEY_REPLY,
    "use-key": _KEY_REPLY,
    "remove-key": _KEY_REPLY,
}
_RECORDS: dict[str, list[Any]] = {
    "stream": [
        user_event(),
        {"Event": "query", "ID": 1, "LTime": 1, "Name": "load", "Payload": b"x"},
        {"Event": "member-join", "Members": [MEMBER]},
    ],
    "monitor": [{"Log": "2026/11/24 00:47:08 [INFO] agent: Serf agent starting"}],
    "query": [answer("n1", None, "ack"), answer("n1", b"x"), DONE],
}

_CORRUPTIONS = ["mutate"] * 4 + ["delete", "insert", "refuse", "truncate", "invalid bytes", "omit"]


class _HostileAgent(Protocol):
    """An agent that replies correctly to the first requests, and then sends garbage."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._unpacker = new_unpacker()
        self._streams: list[tuple[int, str]] = []
        self._valid_replies_left = rng.randrange(12)

    def dataReceived(self, data: bytes) -> None:
        assert self.transport is not None
        self._unpacker.feed(data)
        for value in self._unpacker:
            if isinstance(value, dict) and "Command" in value:
                reply = self._reply_to(value["Command"], value["Seq"])
                self.transport.write(reply)
                if not reply and self._rng.random() < 0.3:
                    self.transport.loseConnection()

    def _reply_to(self, command: str, seq: int) -> bytes:
        rng = self._rng
        self._valid_replies_left -= 1
        objects: list[Any] = [{"Error": "", "Seq": seq}]
        if command in _REPLIES:
            objects.append(_REPLIES[command])
        if command in _RECORDS:
            self._streams.append((seq, command))
        for stream_seq, kind in self._streams:
            for _ in range(rng.randrange(4)):
                objects += [{"Error": "", "Seq": stream_seq}, rng.choice(_RECORDS[kind])]
        if self._valid_replies_left > 0:
            return pack_all(*objects)
        return self._corrupt(seq, objects, greeting=command in ("handshake", "auth"))

    def _corrupt(self, seq: int, objects: list[Any], *, greeting: bool) -> bytes:
        rng = self._rng
        if greeting and rng.random() < 0.3:
            corruption = "invalid bytes"
        else:
            corruption = rng.choice(_CORRUPTIONS)

        match corruption:
            case "mutate":
                _mutate_one(rng, objects)
            case "delete":
                del objects[rng.randrange(len(objects))]
            case "insert":
                objects.insert(rng.randrange(len(objects) + 1), random_value(rng))
            case "refuse":
                error = rng.choice(("no", "Authentication required", "Handshake required"))
                objects = [{"Error": error, "Seq": seq}]
            case "truncate":
                data = pack_all(*objects)
                return data[: rng.randrange(len(data))]
            case "invalid bytes":
                valid_objects = objects[: rng.randrange(len(objects))]
                return pack_all(*valid_objects) + invalid_bytes(rng, deep=greeting)
            case "omit":
                return b""
        return pack_all(*objects)


def _mutate_one(rng: random.Random, objects: list[Any]) -> None:
    index = rng.randrange(len(objects))
    objects[index] = mutate(rng, objects[index])


def fuzz_client(seed: str) -> Report:
    """Run a workload against a hostile agent. All calls must end, and only with txserf's errors."""
    rng = random.Random(seed)
    env = MemoryEnvironment(no_faults, 1, AUTH_KEY)
    endpoint = memory_endpoint(env.clock, lambda: _HostileAgent(rng), "a hostile agent")
    env.hosts = [txserf.Host(endpoint=endpoint, auth_key=AUTH_KEY)]
    api = rng.choice(list(WORKLOADS))
    checker = Checker(env.clock, SECRETS)
    workload = WORKLOADS[api](env, checker, rng, "e", force_timeouts=True)
    steps = random_steps(rng, api, rng.randrange(3, 20))
    steps = [step for step in steps if step != "collect"]

    async def scenario() -> None:
        workload.start()
        await workload.run_steps(steps)
        checker.watch("close", workload.close(), timeout=CONNECT_TIMEOUT + 2.0)
        await env.wait_with_grace(checker.all_fired, timeout=RECONNECT_TIMEOUT)
        checker.check_all_fired()

    return run_in_memory(f"{api}, hostile agent, seed {seed}", checker, env, scenario())


# -- a hostile client


class _HostileClient(Protocol):
    """A client that ignores all replies."""

    lost = False

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.lost = True


_QUERY = {
    "Name": "x",
    "FilterTags": {},
    "FilterNodes": ["n1"],
    "RequestAck": True,
    "Timeout": 10**7,
}
_REQUESTS: list[tuple[str, Any]] = [
    ("auth", {"AuthKey": AUTH_KEY}),
    ("stream", {"Type": "*"}),
    ("monitor", {"LogLevel": "DEBUG"}),
    ("members", None),
    ("members-filtered", {"Name": "n.*", "Tags": {"role": "(a|b)*"}, "Status": ""}),
    ("query", _QUERY),
    ("event", {"Name": "e", "Payload": b"x", "Coalesce": True}),
    ("tags", {"Tags": {"a": "1"}, "DeleteTags": ["b"]}),
    ("join", {"Existing": ["127.0.0.1:7947"], "Replay": True}),
    ("respond", {"ID": 1, "Payload": b""}),
    ("force-leave", {"Node": "n9", "Prune": True}),
    ("stop", {"Stop": 2}),
    ("list-keys", None),
    ("stats", None),
    ("install-key", {"Key": "AAAAAAAAAAAAAAAAAAAAAA=="}),
    ("get-coordinate", {"Node": "n1"}),
]


def _random_request(rng: random.Random, seq: int) -> bytes:
    command, body = rng.choice(_REQUESTS)
    objects = [{"Command": command, "Seq": seq}]
    if body is not None:
        objects.append(body)
    if rng.random() < 0.5:
        _mutate_one(rng, objects)
    return pack_all(*objects)


def _random_requests(rng: random.Random) -> bytearray:
    """Return several requests, some of which are invalid."""
    greeting = [
        pack_all({"Command": "handshake", "Seq": 1}, {"Version": 1}),
        pack_all({"Command": "auth", "Seq": 1}, {"AuthKey": AUTH_KEY}),
    ]
    pieces = greeting[: rng.randrange(3)]
    for seq in range(2, rng.randrange(3, 12)):
        pieces.append(_random_request(rng, seq))
    if rng.random() < 0.5:
        pieces.insert(rng.randrange(len(pieces) + 1), invalid_bytes(rng, deep=True))

    data = bytearray(b"".join(pieces))
    for _ in range(rng.choice((0, 0, 1, 3))):
        data[rng.randrange(len(data))] = rng.randrange(256)
    return data


def fuzz_embedded_agent(seed: str) -> Report:
    """Send garbage to an embedded agent. It must log no failure, and answer the next client."""
    rng = random.Random(seed)
    env = MemoryEnvironment(no_faults, 1, rng.choice((None, AUTH_KEY)))
    checker = Checker(env.clock)
    host = txserf.Host(endpoint=env.agent, auth_key=env.auth_key)
    serf = txserf.Serf([host], reactor=env.clock)
    data = _random_requests(rng)

    async def scenario() -> None:
        client = await env.agent.connect(Factory.forProtocol(_HostileClient))
        assert isinstance(client, _HostileClient)
        assert client.transport is not None
        while data and not client.lost:
            size = rng.randrange(1, len(data) + 1)
            client.transport.write(bytes(data[:size]))
            del data[:size]
            await env.sleep(rng.choice((0.0, 0.01, 1.0)))

        members = checker.watch("members", serf.members(timeout=5.0), timeout=5.0)
        await env.wait_with_grace(checker.all_fired, timeout=10.0)
        if members.outcome != "success":
            checker.add_violation(f"the next client got {members.outcome}")

        client.transport.loseConnection()
        checker.watch("close", serf.close(), timeout=1.0)
        await env.wait_with_grace(lambda: client.lost and checker.all_fired(), timeout=10.0)
        checker.check_all_fired()

    return run_in_memory(f"hostile client, seed {seed}", checker, env, scenario())


# -- memory


def _run_with_memory_limit(fuzzer: Callable[[str], Report], limit: int, seed: str) -> Report:
    # Only one run in ten is measured, because tracing makes it five times slower.
    if random.Random(f"memory of {seed}").random() > 0.1:
        return fuzzer(seed)

    tracemalloc.start()
    try:
        report = fuzzer(seed)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    if peak <= limit:
        return report
    violation = f"the run took {peak / 2**20:.0f} MiB"
    return attrs.evolve(report, violations=(*report.violations, violation))


#: Each fuzzer takes a seed and returns a `Report`. The same seed repeats the run.
FUZZERS = {
    "client": partial(_run_with_memory_limit, fuzz_client, _CLIENT_MEMORY_LIMIT),
    "agent": partial(_run_with_memory_limit, fuzz_embedded_agent, _EMBEDDED_AGENT_MEMORY_LIMIT),
}
