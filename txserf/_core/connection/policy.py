"""Which host to try next, after what delay, and when to give up. Nothing here does I/O."""

from __future__ import annotations

import copy
import random
import typing
from collections.abc import Callable, Sequence

from txserf._core.connection.connection_setup import SetupFailed
from txserf._core.connection.hosts import Host, unreachable_text
from txserf._core.connection.timeouts import is_timeout
from txserf.errors import AuthenticationError, ConnectError, SerfError

# The part of ``connect_timeout`` that a host gets in a quick round. By default, that is enough for
# a round trip of a second or a lost SYN, and four silent hosts take half of the time of a call.
_QUICK_SHARE = 0.25

# A connection that is lost within this many seconds does not reset the delay.
_MIN_UPTIME = 1.0

# All clients of a single host lose it together. They reconnect within this many seconds.
_RECONNECT_SPREAD = 1.0

# Seconds after a round in which a setup has failed, because every attempt repeats its commands.
_DELAY_AFTER_FAILED_SETUP = 10.0


class Settings(typing.Protocol):
    """The attributes of the factory that the policy uses. Programs may change them at any time."""

    initialDelay: float
    maxDelay: float
    factor: float
    jitter: float
    maxRetries: int | None
    delay: float
    retries: int


class FailoverPolicy:
    """
    Tries all hosts without a delay, which is one round, and backs off between rounds.

    The first round of an outage is quick: every host but the last gets only a part of the time.
    Suppose that host a is silent for its part, and b refuses the connection. Host a may only be
    slow, so the round is *inconclusive*: it has not failed, and is repeated with the full time.

    :param get_hosts: returns the hosts of a round, which may change at any time.
    :ivar failed_rounds: the number of rounds that have failed in this outage.
    :ivar last_round: a pair (host, reason) for every host of the last complete round.
    """

    def __init__(self, settings: Settings, get_hosts: Callable[[], Sequence[Host]]) -> None:
        self.failed_rounds = 0
        self.last_round: tuple[tuple[str, BaseException], ...] = ()
        self._settings = settings
        self._get_hosts = get_hosts
        self._next_index = 0  # modulo the number of hosts
        self._round: list[tuple[str, BaseException]] = []  # the failures of the current round
        self._loss: SerfError | None = None  # what began this outage
        self._attempt_count = 0  # in this outage
        self._setup_was_interrupted = False  # in this outage
        self._min_delay = 0.0  # after the latest round
        self._flap_count = 0  # consecutive connections that were lost almost immediately

    def reset(self) -> None:
        """Forget all failures."""
        self._begin_outage(None)
        self._reset_delay()

    @property
    def upcoming_hosts(self) -> list[Host]:
        """All hosts, in the order in which they will be tried."""
        hosts = self._get_hosts()
        index = self._next_index % len(hosts)
        return [*hosts[index:], *hosts[:index]]

    def try_next(self, host: Host) -> None:
        """Let the next attempt go to *host*, unless the program has removed it."""
        hosts = self._get_hosts()
        if host in hosts:
            self._next_index = hosts.index(host)

    def next_host(self) -> Host:
        """Return the host for a new attempt."""
        host = self.upcoming_hosts[0]
        self._next_index += 1
        self._attempt_count += 1
        return host

    @property
    def time_share(self) -> float:
        """The part of ``connect_timeout`` that the latest attempt gets."""
        return _QUICK_SHARE if 0 < self._attempt_count < len(self._get_hosts()) else 1

    def attempt_failed(self, host: Host, reason: BaseException, *, in_setup: bool) -> None:
        """Record that a host was unreachable, or that the handshake or the setup has failed."""
        if not self._round:
            self._min_delay = 0
        # One interruption may be a crash of the agent, but another suggests a mistake in the setup.
        # For example, an agent closes the connection if ``members`` has an invalid pattern.
        if isinstance(reason, SetupFailed) or (in_setup and self._setup_was_interrupted):
            self._min_delay = _DELAY_AFTER_FAILED_SETUP
        elif in_setup:
            self._setup_was_interrupted = True

        self._round.append((host.label, reason))
        if len(self._round) < len(self._get_hosts()):
            return

        if not self._round_is_inconclusive():
            self.failed_rounds += 1
        self.last_round = tuple(self._round)
        self._round = []

    def _round_is_inconclusive(self) -> bool:
        """Return whether a host of the complete round has timed out without its full time."""
        is_quick = not self.last_round
        return is_quick and any(is_timeout(reason) for _, reason in self._round[:-1])

    @property
    def failures(self) -> tuple[tuple[str, BaseException], ...]:
        """`last_round`, or the failures so far if the first round has not ended."""
        return self.last_round or tuple(self._round)

    @property
    def had_outage(self) -> bool:
        """Whether a connection was lost, or all hosts have failed, since the last `reset`."""
        return self._loss is not None or bool(self.last_round)

    def connection_lost(self, reason: SerfError, uptime: float) -> None:
        """Record the end of a connection that was open for *uptime* seconds."""
        self._begin_outage(reason)
        if uptime < _MIN_UPTIME:
            self._flap_count += 1
        else:
            self._reset_delay()

    def next_delay(self) -> float:
        """Return the seconds until the next attempt, or raise the reason to give up."""
        if self._round:
            return 0  # the round continues
        if self.last_round and not self.failed_rounds:
            return self._min_delay  # the only round so far was inconclusive
        if self._loss is not None and not self.last_round:
            return self._delay_after_loss(self._loss)

        # Waiting does not correct an RPC key, and does not install a package.
        reasons = [reason for _, reason in self.last_round]
        if reasons and all(isinstance(r, (AuthenticationError, ImportError)) for r in reasons):
            if isinstance(reasons[0], AuthenticationError):
                raise copy.copy(reasons[0])
            raise self._connect_error()
        return self.delay_after_round()

    def delay_after_round(self) -> float:
        """Return the seconds until another round, or raise `ConnectError` after ``maxRetries``."""
        self._count_retry(self._connect_error())
        return max(self._back_off(), self._min_delay)

    def _delay_after_loss(self, reason: SerfError) -> float:
        settings = self._settings
        host_count = len(self._get_hosts())
        self._count_retry(reason)
        if self._flap_count > host_count:
            return self._back_off()
        if settings.jitter and host_count == 1 and not self._flap_count:
            spread = min(_RECONNECT_SPREAD, 10 * settings.initialDelay, settings.maxDelay)
            return random.uniform(0, spread)
        return 0

    def _count_retry(self, error: SerfError) -> None:
        """Count a retry, and raise *error* if it is one too many."""
        settings = self._settings
        settings.retries += 1
        if settings.maxRetries is not None and settings.retries > settings.maxRetries:
            raise copy.copy(error)

    def _back_off(self) -> float:
        settings = self._settings
        delay = settings.delay
        settings.delay = min(delay * settings.factor, settings.maxDelay)
        if settings.jitter:
            delay = random.normalvariate(delay, delay * settings.jitter)
        return min(max(0.0, delay), settings.maxDelay)

    def _connect_error(self) -> ConnectError:
        return ConnectError(unreachable_text(self.last_round), failures=self.last_round)

    def _begin_outage(self, loss: SerfError | None) -> None:
        self._loss = loss
        self._attempt_count = 0
        self._setup_was_interrupted = False
        self._min_delay = 0
        self._round = []
        self.last_round = ()
        self.failed_rounds = 0

    def _reset_delay(self) -> None:
        self._flap_count = 0
        self._settings.delay = self._settings.initialDelay
        self._settings.retries = 0
