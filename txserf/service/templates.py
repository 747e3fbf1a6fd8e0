"""Read the option ``--template``, and run its templates."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct, ValidationError, convert
from msgspec.structs import asdict, replace
from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredLock
from twisted.python.failure import Failure

from txserf.cluster.template import Template
from txserf.cluster.view import ClusterView
from txserf.config.settings import ConfigError
from txserf.errors import InvalidRequest, hides_arguments
from txserf.log import Logger
from txserf.serf.serf import Serf

_log = Logger(namespace="txserf.service")

_Path = Annotated[str, Meta(min_length=1)]


class TemplateConfig(Struct, frozen=True, rename="kebab", forbid_unknown_fields=True):
    """The arguments of a `Template`, as in a [[template]] table. None means the default."""

    source: _Path
    destination: _Path
    check: str | None = None
    reload: str | None = None
    mode: Annotated[str, Meta(pattern="^0?[0-7]{3}$")] | None = None
    settle: float | None = None
    at_most: float | None = None

    def resolve(self, folder: str, umask: int | None) -> TemplateConfig:
        """Return a copy with absolute paths, and with the mode of a new file."""
        source = os.path.join(folder, self.source)
        destination = os.path.join(folder, self.destination)
        mode = self.mode
        if mode is None and umask is not None and not os.path.exists(destination):
            mode = f"{0o666 & ~umask:03o}"
        return replace(self, source=source, destination=destination, mode=mode)

    def make(self, view: ClusterView) -> Template:
        arguments = {name: value for name, value in asdict(self).items() if value is not None}
        if self.mode is not None:
            arguments["mode"] = int(self.mode, 8)
        return Template(view, **arguments)


def from_text(text: str) -> dict[str, Any]:
    """
    Return ``SRC:DEST`` or ``SRC:DEST:RELOAD`` as a ``[[template]]`` table.

    :raises ConfigError: for any other text.
    """
    source, _, rest = text.partition(":")
    destination, _, reload = rest.partition(":")
    if not source or not destination:
        raise ConfigError(f"--template must be SRC:DEST or SRC:DEST:RELOAD, not {text!r}")
    table = {"source": source, "destination": destination}
    return {**table, "reload": reload} if reload else table


@hides_arguments
def read(
    tables: Sequence[Mapping[str, Any]], folder: str, umask: int | None
) -> list[TemplateConfig]:
    """
    Check the tables and templates, and return the arguments of each `Template`.

    :param folder: the start of relative paths.
    :param umask: gives the mode of a new file whose table has none.
    :raises ConfigError: for a mistake. The message names the key, or the line in the template.
    """
    try:
        wanted = convert(tables, list[TemplateConfig])
    except ValidationError as error:
        raise ConfigError(f"template: {error}") from None
    wanted = [each.resolve(folder, umask) for each in wanted]
    destinations = [os.path.realpath(each.destination) for each in wanted]
    for destination in destinations:
        if destinations.count(destination) > 1:
            raise ConfigError(
                f"two templates have the destination {destination}; change one of them"
            )
    if wanted:
        # These objects are never started. They only check the arguments.
        view = ClusterView(Serf("127.0.0.1"))
        for each in wanted:
            try:
                each.make(view)
            except InvalidRequest as error:
                raise ConfigError(f"template: {error}") from None
    return wanted


class Templates(Service):
    """
    A service that runs templates, which share one live view.

    :param serf: the connection.
    :param wanted: the arguments for each template. Without templates, the view does not run.
    :param resync: see `ClusterView`.
    """

    def __init__(
        self, serf: Serf, wanted: Iterable[TemplateConfig], resync: float | Literal["auto"] = "auto"
    ) -> None:
        self.serf = serf
        self._view = ClusterView(serf, resync=resync)
        self._next = [each.make(self._view) for each in wanted]
        self._at_work: list[Template] = []
        self._lock = DeferredLock()  # so that restarts do not overlap

    @property
    def unready(self) -> str | None:
        """The reason why a file is not kept up to date, or None."""
        if any(template.error is not None for template in self._at_work):
            return "a template has failed; see the log"  # everybody can read /health
        return None

    def startService(self) -> None:
        """Start the templates."""
        super().startService()  # type: ignore[no-untyped-call]  # Twisted's own
        self._restart().addErrback(self._restart_failed)

    def stopService(self) -> Deferred[None]:
        """Stop the templates. The Deferred fires when none of their commands is running."""
        super().stopService()  # type: ignore[no-untyped-call]  # Twisted's own
        return self._restart()

    def replace(self, wanted: Iterable[TemplateConfig]) -> None:
        """
        Run these templates instead of the current ones.

        :raises InvalidRequest: if a source cannot be read or compiled. Nothing changes then.
        """
        self._next = [each.make(self._view) for each in wanted]
        if self.running:
            self._restart().addErrback(self._restart_failed)

    def _restart_failed(self, failure: Failure) -> None:
        _log.failure("cannot start the templates", failure)

    def _restart(self) -> Deferred[None]:
        done: Deferred[None] = self._lock.run(
            lambda: Deferred.fromCoroutine(self._stop_and_start())
        )
        return done

    async def _stop_and_start(self) -> None:
        """Stop all templates. If the service is running, start the current ones."""
        stopping = [template.stopService() for template in self._at_work]
        doubts = [template.join_deadline for template in self._at_work]
        self._at_work.clear()
        for stopped in stopping:
            await stopped
        if self.running:
            for template in self._next:
                template.startService()
                if doubts:  # only the start of the service has to wait until the agent has joined its cluster
                    template.join_deadline = min(doubts)
                self._at_work.append(template)
        if not self._at_work and self._view.running:
            await self._view.stopService()
