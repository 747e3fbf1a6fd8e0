"""Why a node must do no jobs now, whatever its ring says. See `ClusterView.owns`."""

from txserf._core.rpc.peers import counts_live_peer, has_live_peer
from txserf._core.serf.serf import Serf, parts_of
from txserf._support.log import Logger

_log = Logger(namespace="txserf.cluster")

# A node owns no jobs from this health score on, which it reaches before others take its jobs over.
_DOUBTFUL_SCORE = 4

# Seconds after which ``stats`` say nothing about an agent, which may be frozen.
_MAX_STATS_AGE = 3.0

_UNREACHABLE = "the agent is unreachable, or refuses the RPC key"
_ALONE = "the agent is alone, or cut off from the other members"
_OLD_STATS = (
    "the agent's stats are old: either the agent is frozen, or the reactor or event loop was "
    "blocked; run slow jobs in a thread"
)


def find_doubt(serf: Serf, isolated: bool) -> str | None:
    """Return why the agent's node must do no jobs now, or None."""
    watcher, factory = parts_of(serf).watcher, parts_of(serf).session.factory
    snapshot = watcher.current
    stats, requested_at = watcher.latest_stats
    if snapshot is None:
        return _UNREACHABLE
    if not factory.is_on_first_host:
        first, latest = serf.hosts[0].label, factory.last_host.label
        return f"connected to {latest}; name only your agent, {first}"

    # The list can be much older than the ``stats``, so both must have a live peer.
    has_peer = has_live_peer(snapshot.members, snapshot.own_name) and counts_live_peer(stats)
    if isolated or not has_peer or stats.health_score >= _DOUBTFUL_SCORE:
        return _ALONE
    if not 0 <= serf.clock.seconds() - requested_at <= _MAX_STATS_AGE:
        return _OLD_STATS
    return None


class DoubtLog:
    """Warns about a doubt once, again if its reason changes, and reports its end."""

    def __init__(self) -> None:
        self._doubt: str | None = None

    def report(self, doubt: str | None) -> None:
        """Log the result of `find_doubt` if it is news."""
        previous, self._doubt = self._doubt, doubt  # one step, because threads may call this
        if doubt == previous:
            return
        if doubt is None:
            _log.info("owns() is no longer in doubt")
        else:
            _log.warn("owns() is false while {doubt}", doubt=doubt)
