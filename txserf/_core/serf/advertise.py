"""Advertised tags, which are set again whenever the agent's node loses them."""

from __future__ import annotations

import copy
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Any
from weakref import WeakValueDictionary

from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from txserf._core.connection.protocol import CLOSE_TIMEOUT, OpenConnection
from txserf._core.connection.timeouts import wait_for_host
from txserf._core.rpc import commands
from txserf._core.serf.call import Call
from txserf._core.serf.watcher import MemberWatcher, Stats, Subscriber
from txserf._core.session.session import Session
from txserf._support.log import Logger
from txserf._support.reactors import ShutdownTrigger
from txserf._support.reasons import reason_text
from txserf._support.text import encodable
from txserf._support.waiters import Waiters, shield, spawn
from txserf.errors import Closed, ConnectionLost, Disconnected, RequestTimeout, RpcError, SerfError

_log = Logger(namespace="txserf.serf")

# The ``txserf`` command shows this warning at every log level.
REPLACED_WARNING = "the advertised tag {tag!r} now has another value, which txserf does not replace"

# Seconds between two looks at the node's tags, while `Advertiser.close` waits for withdrawals.
_CLOSE_POLL_INTERVAL = 0.05


class Advertisement:
    """
    Tags that the agent's node keeps until you withdraw them; see `Serf.advertise`.

    :ivar tags: the tags and their values.
    """

    def __init__(self, advertiser: Advertiser, state: AdvertisementState) -> None:
        self.tags: Mapping[str, str] = state.tags
        self._advertiser = advertiser
        self._state = state

    def __repr__(self) -> str:
        return repr(self._state)

    @property
    def is_set(self) -> bool:
        """
        Whether the agent is connected and its node had these tags at the last check.

        Here and in `when_set`, a tag is ignored while a later advertisement overrides it.
        """
        return self._state.is_set

    def when_set(self, timeout: float | None = None) -> Deferred[None]:
        """
        Wait until the node has these tags.

        :param timeout: seconds. The default is the timeout of the `Serf`, and ``math.inf`` means no
            limit.
        :returns: a Deferred of None, which you can cancel. It fails with `RpcError` if the agent
            refuses the tags, with `AuthenticationError` if all hosts refuse the RPC key, and with
            `RequestTimeout`. txserf tries again later in these cases. It fails with `Disconnected`
            if the tags are withdrawn.
        """
        return self._state.when_set(timeout)

    def withdraw(self) -> Deferred[None]:
        """
        Delete the tags that still have the advertised value.

        A tag stays if another advertisement of this `Serf` wants the same value.
        An agent with a tags file can lose the change, so txserf reads the tags back and repeats it.
        If another program advertises the same tag, that program sets it again within two seconds.
        The withdrawal continues if you stop waiting, and `Serf.close` gives the agent a second.

        :returns: a Deferred of None, which fires when the agent has deleted the tags. If it fails
            with `RequestTimeout` or `Disconnected`, the node may still have them. Call this method
            again to repeat it.
        """
        return self._advertiser.withdraw(self._state)


class AdvertisementState:
    """
    The state behind an `Advertisement`, which the `Advertiser` updates.

    :ivar is_new: whether the tags were never set. Only then do they replace existing values.
    :ivar connection: the connection to the agent that has these tags, if any.
    :ivar checked: the connection and the node's tags after the last check.
    :ivar replaced: the tags that had somebody else's value at the last check.
    :ivar pending_check: the call of the check that is under way, if any.
    """

    def __init__(self, session: Session, tags: Mapping[str, str]) -> None:
        self.tags = dict(tags)
        self.is_new = True
        self.is_withdrawn = False
        self.connection: OpenConnection | None = None
        self.checked: tuple[OpenConnection | None, Mapping[str, str]] | None = None
        self.replaced: set[str] = set()
        self.pending_check: Call | None = None
        self._session = session
        self._waiters: Waiters[None] = Waiters()

    def __repr__(self) -> str:
        names = encodable(", ".join(sorted(self.tags))) or "no tags"
        if self.is_set:
            return f"<Advertisement of {names}: its tags are set>"
        return f"<Advertisement of {names}: its tags are not set>"

    @property
    def is_set(self) -> bool:
        return self.connection is not None and self.connection is self._session.shared_connection

    @property
    def is_busy(self) -> bool:
        """Whether the program waits in `when_set`, or a check has left the queue."""
        if self._waiters:
            return True
        # Cancelling a check that has begun could close the connection that sends the latest value.
        check = self.pending_check
        return check is not None and not self._session.command_queues.is_waiting(check)

    def when_set(self, timeout: float | None) -> Deferred[None]:
        if self.is_withdrawn:
            return fail(Closed("the advertisement was withdrawn"))
        if self.is_set:
            return succeed(None)

        return self._session.add_timeout(self._waiters.wait(), timeout, repr(self))

    def notify(self, error: SerfError | None = None) -> None:
        """Fire the Deferreds of `when_set` in a later turn, because they may withdraw the tags."""
        self._session.clock.callLater(0, self._fire_waiters, error)

    def cancel_check(self) -> None:
        if self.pending_check is not None:
            self.pending_check.result.cancel()

    def _fire_waiters(self, error: SerfError | None) -> None:
        if error is None:
            self._waiters.fire(None)
        else:
            self._waiters.fail(error)


class Advertiser:
    """
    Keeps the tags of all advertisements of a `Serf` on its agent's node.

    If two advertisements have the same tag, the later one wins until it is withdrawn.

    Suppose a program advertises ``load=1``, then ``load=2``, and keeps neither `Advertisement`.
    Only `close` can withdraw ``load=2``, so ``load=1`` can never apply again. We forget ``load=1``,
    or else every new value would make the next one slower.
    """

    def __init__(self, session: Session, watcher: MemberWatcher) -> None:
        self._session = session
        self._watcher = watcher
        self._subscriber = Subscriber(on_stats=self._stats_received, on_error=self._notify_all)
        self._advertisements: list[AdvertisementState] = []
        # The advertisements to which the program still has a reference.
        self._referenced: WeakValueDictionary[AdvertisementState, Advertisement] = (
            WeakValueDictionary()
        )
        # Our values that each host's node may have. Some may come from forgotten advertisements.
        self._own_values: defaultdict[str | None, set[tuple[str, str]]] = defaultdict(set)
        self._withdrawals: dict[Call, set[tuple[str, str]]] = {}  # pending ones, with their tags
        self._closing: Deferred[None] = succeed(None)  # all calls of `close` share one wait
        self._shutdown_trigger = ShutdownTrigger(self.close)

    def add(self, tags: Mapping[str, str]) -> Advertisement:
        """Start advertising *tags*."""
        self._shutdown_trigger.add_to(self._session.clock)
        self._forget_overridden()
        state = AdvertisementState(self._session, tags)
        advertisement = self._referenced[state] = Advertisement(self, state)
        self._advertisements.append(state)
        self._check(state)
        self._watcher.subscribe(self._subscriber)
        return advertisement

    def withdraw(self, *advertisements: AdvertisementState) -> Deferred[None]:
        """Delete the tags of these advertisements, but keep those of the others."""
        for advertisement in advertisements:
            if not advertisement.is_withdrawn:
                self._advertisements.remove(advertisement)
                advertisement.is_withdrawn = True
                advertisement.cancel_check()
                advertisement.connection = None
                advertisement.notify(Closed("the advertisement was withdrawn"))

        tags = {item for each in advertisements for item in each.tags.items()}
        if not self._advertisements:  # the node may still have a forgotten advertisement's value
            tags.update(*self._own_values.values())
        deleted = self._delete_tags(tags)
        for other in self._advertisements:
            other.checked = None  # a value that was overridden may apply again
        if self._advertisements:
            self._watcher.poll()
        else:
            self._watcher.unsubscribe(self._subscriber)
        return deleted

    def close(self) -> Deferred[None]:
        """
        Withdraw all advertisements. Give the agent only a second, because it may be down.

        A call never finishes before an earlier one. Otherwise, a program that closes its `Serf`
        during the shutdown would only sometimes end before the reactor.
        """
        if self._advertisements:
            self.withdraw(*self._advertisements).addErrback(_log_deletion_failure)
        if self._closing.called:
            self._closing = Deferred.fromCoroutine(self._end_withdrawals())
        return shield(self._closing).addCallback(self._remove_shutdown_trigger)

    async def _end_withdrawals(self) -> None:
        """
        Give the pending withdrawals a second, and then judge them by the node's tags.

        An agent deletes tags immediately, but answers only when it has gossiped the change. From
        1,000 members, that takes more than a second.

        The program's own cleanup may block the reactor. That uses up only a step of a `HostTimer`.
        """
        if not self._withdrawals:
            return
        for call in self._withdrawals:
            self._session.deadlines.discard(call)  # its own timeout would count the blocked time

        seen_tags: list[Mapping[str, str]] = []
        following = Deferred.fromCoroutine(self._follow_tags(seen_tags.append))
        try:
            await wait_for_host(following, self._session.clock, CLOSE_TIMEOUT)
            return
        except CancelledError:
            reason: SerfError = self._session.timeout_error(f"no answer within {CLOSE_TIMEOUT} s")
        except SerfError as error:
            reason = error
        self._settle_withdrawals(seen_tags[-1] if seen_tags else None, reason)

    async def _follow_tags(self, on_tags: Callable[[Mapping[str, str]], None]) -> None:
        """Read the node's tags again and again, until no withdrawal is pending."""
        while self._withdrawals:
            if self._session.shared_connection is None:
                raise Disconnected("the agent is unreachable")
            stats = Call(self._session, commands.STATS, {}, None)
            self._session.submit([stats])
            on_tags((await stats.result).get("tags", {}))
            await deferLater(self._session.clock, _CLOSE_POLL_INTERVAL)

    def _settle_withdrawals(self, node_tags: Mapping[str, str] | None, error: SerfError) -> None:
        """Let the withdrawals succeed whose tags are gone, and fail the others with *error*."""
        for call, tags in list(self._withdrawals.items()):
            if call.done:
                continue  # a callback has called `close` again
            self._session.abandon(call)
            if node_tags is not None and tags.isdisjoint(node_tags.items()):
                call.result.callback(None)
            else:
                call.result.errback(copy.copy(error))

    def _remove_shutdown_trigger(self, _: None) -> None:
        if not self._advertisements:
            self._shutdown_trigger.remove()

    def _forget_overridden(self) -> None:
        """Forget the advertisements that can never apply again."""
        permanent_tags: set[str] = set()  # of later advertisements that cannot be withdrawn
        for advertisement in self._advertisements[::-1]:
            if advertisement in self._referenced:
                continue
            if advertisement.tags.keys() <= permanent_tags and not advertisement.is_busy:
                self._advertisements.remove(advertisement)
                advertisement.cancel_check()
            permanent_tags.update(advertisement.tags)

    def _stats_received(self, stats: Stats) -> None:
        """Check the tags after every reconnect, and whenever those of the node have changed."""
        self._forget_overridden()
        current = (self._session.shared_connection, stats.get("tags", {}))
        for advertisement in self._advertisements:
            if advertisement.checked != current and advertisement.pending_check is None:
                self._check(advertisement)

    def _notify_all(self, reason: SerfError) -> None:
        for advertisement in self._advertisements:
            advertisement.notify(reason)

    def _check(self, advertisement: AdvertisementState) -> None:
        spawn(self._set_missing_tags(advertisement))

    async def _set_missing_tags(self, advertisement: AdvertisementState) -> None:
        """Set missing tags. A new advertisement also replaces other values."""
        found: dict[str, str] = {}
        wanted: dict[str, str] = {}
        missing: dict[str, str] = {}

        def compute_values(node_tags: Mapping[str, str]) -> Mapping[str, Any]:
            nonlocal found, wanted, missing
            found, wanted, missing = dict(node_tags), self._effective_tags(advertisement), {}
            for tag, value in wanted.items():
                self._record_own_value(tag, value, found.get(tag))
                if tag not in found or (advertisement.is_new and found[tag] != value):
                    missing[tag] = value
            return {"Tags": missing, "DeleteTags": ()}

        advertisement.pending_check = self._change_tags(compute_values)
        try:
            await advertisement.pending_check.result
        except (CancelledError, ConnectionLost, RequestTimeout):
            return  # the next stats cause another check
        except SerfError as error:
            if isinstance(error, RpcError):
                message = "the agent refused {what!r}: {why}"
                _log.warn(message, what=advertisement, why=reason_text(error))
                advertisement.checked = (self._session.shared_connection, found)
            advertisement.notify(error)
            return
        finally:
            advertisement.pending_check = None

        node_tags = found | missing
        self._record_result(advertisement, node_tags)
        if self._effective_tags(advertisement) != wanted:
            advertisement.checked = None  # an override has begun or ended during the check
        self._warn_if_replaced(advertisement, wanted, node_tags)

    def _record_result(self, advertisement: AdvertisementState, node_tags: dict[str, str]) -> None:
        """Record whether the node has the advertised tags."""
        advertisement.is_new = False
        advertisement.checked = (self._session.shared_connection, node_tags)
        if self._effective_tags(advertisement).items() <= node_tags.items():
            advertisement.connection = self._session.shared_connection
            advertisement.notify()
        else:
            advertisement.connection = None

    def _warn_if_replaced(
        self, advertisement: AdvertisementState, wanted: dict[str, str], node_tags: dict[str, str]
    ) -> None:
        """Warn once about every tag in *wanted* that has somebody else's value."""
        # A value that we are still withdrawing is ours, so it needs no warning.
        ours = set(wanted.items()).union(*self._withdrawals.values())
        replaced = {tag for tag in wanted if (tag, node_tags[tag]) not in ours}
        for tag in sorted(replaced - advertisement.replaced):
            _log.warn(REPLACED_WARNING, tag=tag)
        advertisement.replaced = replaced

    def _record_own_value(self, tag: str, value: str, current: str | None) -> None:
        """Remember *value*, and forget our other values of *tag*, except for its *current* one."""
        connection = self._session.shared_connection
        values = self._own_values[None if connection is None else connection.host]
        values -= {(name, old) for name, old in values if name == tag and old != current}
        values.add((tag, value))

    def _effective_tags(self, advertisement: AdvertisementState) -> dict[str, str]:
        """Return the tags of an advertisement that no later one overrides."""
        tags = advertisement.tags
        return {tag: value for tag, value in tags.items() if self._latest(tag) is advertisement}

    def _latest(self, tag: str) -> AdvertisementState:
        return next(each for each in reversed(self._advertisements) if tag in each.tags)

    def _delete_tags(self, tags: set[tuple[str, str]]) -> Deferred[None]:
        """
        Delete the tags that still have these values, even if the Deferred is cancelled.

        Values that other advertisements want are left out just before the change is sent.
        """
        if not self._session.factory.continueTrying:
            return fail(Closed("this Serf is closed"))  # a request would connect again

        def compute_values(node_tags: Mapping[str, str]) -> Mapping[str, Any]:
            unwanted = set(tags)
            for advertisement in self._advertisements:
                unwanted -= self._effective_tags(advertisement).items()
            for values in self._own_values.values():  # `close` must still delete those that stay
                values -= unwanted
            return {"Tags": {}, "DeleteTags": [tag for tag, _ in unwanted & node_tags.items()]}

        def forget(result: object) -> object:
            del self._withdrawals[call]
            return result

        call = self._change_tags(compute_values)
        self._withdrawals[call] = tags
        call.result.addBoth(forget)
        deleted: Deferred[None] = shield(call.result)
        call.result.addErrback(_log_deletion_failure)  # only if `deleted` was cancelled
        return deleted

    def _change_tags(
        self, compute_values: Callable[[Mapping[str, str]], Mapping[str, Any]]
    ) -> Call:
        """Queue a change now, but compute it from the tags that earlier changes leave."""
        values = commands.TAGS.arguments({})
        call = Call(self._session, commands.TAGS, values, self._session.timeout)
        call.compute_values = compute_values
        self._session.submit([call])
        return call


def _log_deletion_failure(failure: Failure) -> None:
    if not failure.check(Disconnected):
        _log.warn("the advertised tags may still be set: {reason}", reason=reason_text(failure))
