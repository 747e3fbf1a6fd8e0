"""`Template`: writes the members of a view into a configuration file."""

from __future__ import annotations

import contextlib
import math
import os
import re
import shlex
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, DeferredLock, succeed
from twisted.python.failure import Failure

from txserf import constant
from txserf.cluster.view import ClusterView
from txserf.errors import Disconnected, InvalidRequest, SerfError, reason_text
from txserf.log import Logger
from txserf.rpc import codec
from txserf.rpc.arguments import check_positive_seconds, check_seconds
from txserf.rpc.model import Member
from txserf.system.atomic_file import AtomicWriter
from txserf.system.files import special_file_type
from txserf.system.processes import ScriptFailed, inherited_environment, require_posix, run_shell

if TYPE_CHECKING:
    from jinja2 import Template as Compiled

_log = Logger(namespace="txserf.cluster")

# Seconds until a failed step is tried again, and until the next attempt while the view is stale.
_RETRY, _STALE = 60.0, 1.0

# If a command fails, this many characters from the end of its output are logged.
_SHOWN = 1000

# The names and tags that templates may use. Any others could add lines to a configuration file.
_NAME = re.compile("[A-Za-z0-9._-]+")
_CONTROL = re.compile("[\x00-\x1f\x7f-\x9f\u2028\u2029]")

# The templates that were started, in order. Those of one view share their reloads.
_started: WeakKeyDictionary[Template, None] = WeakKeyDictionary()


class _Unfit(SerfError):
    """The file cannot be rendered. Only a change can help."""


class Template(Service):
    """
    A file that always shows the current members of a view.

    ::

        view = txserf.ClusterView(serf)
        template = txserf.Template(view, "haproxy.cfg.j2", "/etc/haproxy/haproxy.cfg",
                                   check="haproxy -c -f %s", reload="systemctl reload haproxy")
        template.setServiceParent(application)

    A template is a service, and starting it also starts its view. It needs ``pip install jinja2``.

    It renders the file when the view is ready, and again when members change. If the content is different, it writes a
    new file, checks it, and replaces the old file with it. While the agent is unreachable, it writes nothing. If the
    agent reaches no other member, the old file stays until a minute after the last peer was failed.
    If anything fails, it logs the reason and keeps the old file.

    Templates of one view first write all their files, and then run each distinct *reload* once.
    Those with the same *reload* are always rendered together, after the shortest *settle*.

    Templates do not see members whose name contains anything other than ASCII letters, digits, ``-``, ``.`` and ``_``,
    or whose tags contain control characters. The log names them.

    :param view: the view that contains the members.
    :param source: the file name of a Jinja2 template in UTF-8. The template can use ``members`` (all members by name),
        ``select`` (see `ClusterView.select`) and ``agent`` (the `Member` of the agent's own node). It can include
        templates from the same folder. It runs in Jinja2's sandbox, and blocks the reactor until it is rendered.
    :param destination: the name of the file to write. If this is a link, the link stays, and its target is replaced.
        The link must already exist, and belong to root or to the user of the process.
    :param check: a shell command that tests the new file, whose name replaces ``%s``. If the command fails, or takes
        longer than ``constant.HANDLER_TIMEOUT`` seconds, the old file stays, and the check runs again after a minute.
    :param reload: a shell command that runs at the start and whenever the file was written. It has the same time limit.
        If it fails, it runs again after a minute.
    :param settle: wait for this many seconds without a change, and then render the file.
    :param at_most: render the file after this many seconds, even if there are further changes.
    :param mode: the permissions of the file, such as 0o640. None: those of the old file, or 0o644 for a new file. The
        owner and the group are those of the old file.
    :raises InvalidRequest: for an invalid argument or template, and if Jinja2 is not installed.
    :ivar view: the view that contains the members.
    :ivar join_deadline: until this time, the old file stays if the agent has not joined a cluster.
    :ivar error: why the last update has failed, or None.
    """

    def __init__(
        self,
        view: ClusterView,
        source: str | os.PathLike[str],
        destination: str | os.PathLike[str],
        *,
        check: str | None = None,
        reload: str | None = None,
        settle: float = 1.0,
        at_most: float = 10.0,
        mode: int | None = None,
    ) -> None:
        if not isinstance(view, ClusterView):
            raise InvalidRequest(f"Template: view must be a txserf.ClusterView, not {type(view)}")
        self.view = view
        self.error: str | None = None
        self._source = _path(source, "source")
        self._destination = _path(destination, "destination")
        self._link_target = os.path.realpath(self._destination)
        self._check = _command(check, "check")
        self._reload = _command(reload, "reload")
        if check is not None or reload is not None:
            require_posix()
        self._settle = check_seconds(settle, "Template: settle")
        self._at_most = check_positive_seconds(at_most, "Template: at_most")
        if self._settle > self._at_most:
            raise InvalidRequest(
                f"Template: settle ({settle!r}) must not be greater than at_most ({at_most!r})"
            )
        if mode is not None and (type(mode) is not int or not 0 <= mode <= 0o7777):
            raise InvalidRequest(f"Template: mode must be an int from 0 to 0o7777, not {mode!r}")
        self._mode = mode
        self._compiled = _compile(self._source)
        self._end_changes: Callable[[], None] = lambda: None
        self._changed_at: float | None = (
            None  # the time of the first change that is not rendered yet
        )
        self._timer: Any = None  # the delayed call that renders
        self._ready: Deferred[Any] = succeed(None)
        self._work: Deferred[None] = succeed(None)  # the latest update, until the end of its reload
        self._needs_reload = False
        # This file exists from a write until its reload has succeeded, so the next process knows.
        self._marker = self._destination.parent / f".{self._destination.name}.txserf-reload"
        self._writing = DeferredLock()
        self._reloading = False
        self._on_hold = False  # whether the log says that the old file stays
        self._left_out: set[str] = set()  # members that were left out, and named in the log
        self.join_deadline = 0.0

    def __repr__(self) -> str:
        return f"<Template {self._source} to {self._destination}>"

    # A service

    def startService(self) -> None:
        """Start to follow the view. Also start the view if it is not running."""
        if self.running:
            return
        if not self.view.running:
            self.view.startService()
        super().startService()  # type: ignore[no-untyped-call]  # Twisted's own
        _started[self] = None
        self._needs_reload = True  # the last process may have ended after it wrote the file
        self.join_deadline = math.inf  # the time begins when the agent answers
        self._end_changes = self.view.on_change(lambda old, new: self._changed())
        self._ready = self.view.when_ready(math.inf)
        self._ready.addBoth(lambda _: self._schedule(0))

    def stopService(self) -> Deferred[None]:
        """
        Stop following the view. This kills a check, but lets a reload finish.

        :returns: a Deferred that fires when no command is running.
        """
        super().stopService()  # type: ignore[no-untyped-call]  # Twisted's own
        self._end_changes()
        self._ready.cancel()
        self._unschedule()
        if not self._reloading:
            self._work.cancel()
        ended: Deferred[None] = Deferred()
        self._work.addBoth(lambda _: ended.callback(None))
        return ended

    def write_once(self) -> Deferred[None]:
        """
        Update the file once, without following the view. The view must be ready.

        If the last *reload* of this file failed, even in another process, it runs again.

        :returns: a Deferred that fires when the file is up to date. If the file was written, *reload* has also
            succeeded by then. It fails with a `SerfError` that contains the reason. Cancelling it kills a running
            check.
        :raises InvalidRequest: at the call, if the template is running as a service.
        """
        if self.running:
            raise InvalidRequest(
                "Template: write_once() cannot be used while the template is running as a service"
            )

        # In a read-only folder, the last process could not leave a marker.
        read_only = not os.access(self._marker.parent, os.W_OK)
        self._needs_reload = read_only or os.path.lexists(self._marker)

        async def write() -> None:
            try:
                await self._update()
            except SerfError as error:
                raise SerfError(f"{self._destination}: {reason_text(error)}") from None

        return Deferred.fromCoroutine(write())

    # Scheduling

    def _changed(self) -> None:
        """Update the file after *settle* quiet seconds, or *at_most* in total."""
        now = self.view.serf.clock.seconds()
        if self._changed_at is None:
            self._changed_at = now
        self._schedule(min(self._settle, self._changed_at + self._at_most - now))

    def _schedule(self, delay: float) -> None:
        """Update the file after *delay* seconds. This replaces an earlier schedule."""
        self._unschedule()
        self._timer = self.view.serf.clock.callLater(max(0.0, delay), self._begin)

    def _unschedule(self) -> None:
        timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()

    def _begin(self) -> None:
        self._timer = None
        busy = any(not template._work.called for template in self._reload_group())
        if self.view.stale or busy:
            self._schedule(_STALE)
            return
        now = self.view.serf.clock.seconds()
        # After a restart of the machine, the agent needs some time to join its cluster.
        self.join_deadline = min(self.join_deadline, now + _RETRY)
        if len(self.view.members) > 1:
            self.join_deadline = 0.0
        in_doubt = now < self.join_deadline or self.view.isolation.has_unconfirmed_failures
        if in_doubt and any(template._destination.exists() for template in self._reload_group()):
            if not self._on_hold:
                message = "{file}: the old file stays, because the agent reaches no other member"
                _log.info(message, file=str(self._destination))
            self._on_hold = True
            self._schedule(_STALE)
            return
        for template in self._reload_group():
            if template.running:
                template._start_update()

    def _reload_group(self) -> list[Template]:
        """Return this template, and the others of its view that have the same reload command."""
        if self._reload is None or self not in _started:
            return [self]
        return [template for template in self._same_view() if template._reload == self._reload]

    def _same_view(self) -> list[Template]:
        return [template for template in _started if template.view is self.view]

    def _start_update(self) -> None:
        self._unschedule()
        self._on_hold = False
        self.join_deadline = 0.0
        self._changed_at = None
        self._work = Deferred.fromCoroutine(self._update()).addCallbacks(
            self._succeeded, self._failed
        )

    def _succeeded(self, result: None) -> None:
        self.error = None

    def _failed(self, failure: Failure) -> None:
        """Log the reason, and try again later if that can help."""
        if failure.check(CancelledError):  # by `stopService`
            return
        unreachable = failure.check(Disconnected)
        if not unreachable:
            self.error = reason_text(failure)
        if not failure.check(SerfError):
            _log.failure("{template!r} failed", failure, template=self)
        elif not unreachable:
            _log.error("{file}: {reason}", file=str(self._destination), reason=reason_text(failure))
        if self.running and self._timer is None and not failure.check(_Unfit):
            self._schedule(_STALE if unreachable else _RETRY)

    # Updating

    async def _update(self) -> None:
        """Render, check and write the file, and run the reload. Raise if a step fails."""
        async with self._writing:
            await self._write()
        if self._reload is None or not self._needs_reload:
            return
        if any(template._reloading for template in self._reload_group()):
            return  # That template has waited for this file, and runs the command for both.
        self._reloading = True
        try:
            for template in self._same_view():
                await template._when_written()
            await self._run("reload", self._reload)
        finally:
            self._reloading = False
        for template in self._reload_group():
            template._reloaded()

    def _when_written(self) -> Deferred[None]:
        return self._writing.run(lambda: None)

    async def _write(self) -> None:
        content = self._render(await self.view.serf.me())
        try:
            self._check_link()
            new = AtomicWriter(self._destination, content, self._mode)
            try:
                if new.differs:
                    if self._check is not None:
                        await self._run("check", self._check.replace("%s", shlex.quote(new.path)))
                    if self.view.stale:
                        raise Disconnected("the agent is unreachable")
                    self._mark_reload_pending()
                    new.replace()
                    self._needs_reload = True
                    _log.info("{file} was written", file=str(self._destination))
                else:
                    new.apply_mode()
            finally:
                new.discard()
        except OSError as error:
            raise SerfError(f"cannot write the file: {reason_text(error)}") from None

    def _check_link(self) -> None:
        """Raise `OSError` if the destination is a link that somebody may have planted."""
        if os.name != "posix" or not self._destination.is_symlink():
            return
        if os.path.realpath(self._destination) != self._link_target:
            raise OSError("it has become a link to another file; remove the link, or restart")
        if self._destination.lstat().st_uid not in (0, os.geteuid()):
            raise OSError("it is a link of another user; name the file itself")

    def _mark_reload_pending(self) -> None:
        if self._reload is not None and os.access(self._marker.parent, os.W_OK):
            with contextlib.suppress(FileExistsError):
                self._marker.touch(exist_ok=False)  # This does not follow a link.

    def _reloaded(self) -> None:
        self._needs_reload = False
        with contextlib.suppress(OSError):  # A marker that stays only repeats the reload.
            self._marker.unlink()

    def _variables(self, agent: Member) -> dict[str, object]:
        """Return the variables that a template can use."""
        members = {name: member for name, member in self.view.members.items() if _is_plain(member)}
        left_out = set(self.view.members) - set(members)
        if left_out - self._left_out:
            _log.warn(
                "{file}: left out members with unsafe characters in their name or tags: {names}",
                file=str(self._destination),
                names=", ".join(map(ascii, sorted(left_out - self._left_out))),
            )
        self._left_out = left_out

        def select(**wanted: Any) -> list[Member]:
            return [member for member in self.view.select(**wanted) if member.name in members]

        variables: dict[str, object] = {"members": members, "select": select}
        return {**variables, "agent": agent} if _is_plain(agent) else variables

    def _render(self, agent: Member) -> bytes:
        variables = self._variables(agent)
        try:
            return codec.as_bytes(self._compiled.render(variables))
        except Exception as error:  # a template can raise anything
            where = _where(error, self._compiled)
            raise _Unfit(f"cannot render {self._source}{where}: {reason_text(error)}") from None

    async def _run(self, what: str, command: str) -> None:
        """Run a command. Raise `SerfError` if it fails or takes too long."""
        reactor = self.view.serf.clock
        timeout = constant.HANDLER_TIMEOUT

        def expired(_: object, __: object) -> None:
            raise ScriptFailed(f"killed after {timeout:g} s")

        try:
            running: Deferred[Any] = run_shell(
                reactor, command, b"", inherited_environment(rpc_auth=False), allow_background=True
            )
            await running.addTimeout(timeout, reactor, expired)
        except ScriptFailed as error:
            output = error.output.decode("utf-8", "replace").strip()[-_SHOWN:]
            raise SerfError(f"the {what} failed: {error}{output and ': '}{output}") from None


def _is_plain(member: Member) -> bool:
    return _NAME.fullmatch(member.name) is not None and not any(
        _CONTROL.search(text) for pair in member.tags.items() for text in pair
    )


def _path(value: object, what: str) -> Path:
    if isinstance(value, (str, os.PathLike)) and isinstance(os.fspath(value), str):
        text = os.fspath(value)
        if text and "\0" not in text:
            return Path(os.path.abspath(text))
    raise InvalidRequest(f"Template: {what} must be a file name, not {value!r}")


def _command(value: object, what: str) -> str | None:
    if value is None or (isinstance(value, str) and value.strip() and "\0" not in value):
        return value
    raise InvalidRequest(f"Template: {what} must be a shell command or None, not {value!r}")


def _compile(source: Path) -> Compiled:
    try:
        import jinja2
        from jinja2.sandbox import ImmutableSandboxedEnvironment
    except ImportError:
        raise InvalidRequest("Template: Jinja2 is missing; run: pip install jinja2") from None

    try:
        kind = special_file_type(source)
    except OSError as error:
        raise InvalidRequest(f"Template: cannot read {source}: {error.strerror}") from None
    if kind is not None:
        raise InvalidRequest(f"Template: cannot read {source}: it is {kind}")
    environment = ImmutableSandboxedEnvironment(
        loader=jinja2.FileSystemLoader(source.parent),
        undefined=jinja2.StrictUndefined,
        autoescape=False,  # the files are not HTML
        auto_reload=False,
        keep_trailing_newline=True,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    try:
        return environment.get_template(source.name)
    except jinja2.TemplateSyntaxError as error:
        raise InvalidRequest(f"Template: {source}, line {error.lineno}: {error.message}") from None
    except (jinja2.TemplateError, OSError, UnicodeDecodeError) as error:
        raise InvalidRequest(f"Template: cannot read {source}: {reason_text(error)}") from None
    except RecursionError:
        raise InvalidRequest(f"Template: {source} is nested too deeply") from None


def _where(error: BaseException, compiled: Compiled) -> str:
    """Return the line of the template that raised an error, as text, if it is known."""
    lines = [
        frame.lineno
        for frame in traceback.extract_tb(error.__traceback__)
        if frame.filename == compiled.filename
    ]
    return f", line {lines[-1]}" if lines else ""
