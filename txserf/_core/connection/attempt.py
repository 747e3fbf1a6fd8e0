"""The factory's record of one attempt to connect."""

import attrs

from txserf._core.connection.protocol import Loss, SerfProtocol
from txserf.errors import AuthenticationError, Closed, SerfError


@attrs.define
class Attempt:
    """An attempt to connect to one host. If it succeeds, it lasts until its connection ends."""

    protocol: SerfProtocol | None = None  # None until the socket is connected
    has_socket: bool = False
    opened_at: float | None = None  # the time of its handshake, known only once it is ready
    restart: bool = False  # whether ``start`` was called while the connection was still closing
    is_overdue: bool = False  # whether a call has timed out before the connection was ready

    # How it has ended
    error: BaseException | None = None  # why the attempt has failed, or its connection has ended
    ended_idle: bool = False  # whether it was lost while no call was pending
    ended_in_setup: bool = False  # whether it has ended during ``connectionReady``
    ended_at_exit: bool = False  # whether it has ended because the reactor has stopped

    def end(self, loss: Loss) -> None:
        """Record the end of the socket."""
        # Do not keep *loss*: it holds calls, and Twisted logs a failed call only when it is freed.
        self.has_socket = False
        self.error = loss.reason
        self.ended_idle = loss.was_idle
        self.ended_in_setup = loss.in_setup
        self.ended_at_exit = loss.at_exit

    @property
    def close_reason(self) -> SerfError | None:
        """Why its socket is closing or closed; None if it is open, or was never connected."""
        return None if self.protocol is None else self.protocol.close_reason

    @property
    def key_was_refused(self) -> bool:
        """Whether the RPC key is wrong or missing. A missing one only shows after the handshake."""
        return isinstance(self.close_reason, AuthenticationError)

    @property
    def was_usable(self) -> bool:
        """Whether the connection became ready, and the RPC key was not refused afterwards."""
        return self.opened_at is not None and not self.key_was_refused

    @property
    def has_failed(self) -> bool:
        """Whether the host has failed or is too slow. Our own ``close`` does not count."""
        if self.close_reason is not None and not isinstance(self.close_reason, Closed):
            return True
        return self.is_overdue and self.opened_at is None
