"""The options of ``txserf run`` and ``twistd txserf``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import click

from txserf.errors import hides_arguments
from txserf.reactors import reactor_or_global
from txserf.service import settings
from txserf.service.config import Config, ConfigLoader
from txserf.service.ending import Ending
from txserf.service.settings import ConfigError


class Options:
    """
    The options of ``txserf run`` and ``twistd txserf``, from `txserf.service.settings.SETTINGS`.

    :param twistd: the options of ``twistd`` itself.
    :ivar ending: ends the process if its service fails.
    :ivar config: the configuration that is in force. A reload replaces it.
    :ivar loader: loads the configuration.
    :ivar http: the endpoint for ``--http``, or None.
    """

    def __init__(self, twistd: Mapping[str, Any] | None = None) -> None:
        self.parent = twistd  # twistd sets this attribute

    @hides_arguments
    def parseOptions(self, words: Sequence[str]) -> None:
        """Read the command line of ``twistd txserf``. A mistake ends the process."""
        about = "Run scripts and Python functions when events arrive. 'txserf run' does the same in the foreground."
        command = click.Command("txserf", params=[row.parameter() for row in settings.SETTINGS], help=about)
        try:
            self.load(command.make_context("twistd txserf", list(words)).params)
        except click.exceptions.Exit:  # after --help
            raise SystemExit from None
        except (ConfigError, click.UsageError) as error:
            why = error.format_message() if isinstance(error, click.UsageError) else str(error)
            raise SystemExit(f"txserf: {why}; see 'twistd txserf --help'") from None

    @hides_arguments
    def load(self, given: Mapping[str, Any]) -> None:
        """
        Take the values of a command line, read the configuration file and the handlers, and check everything.

        :param given: what click returns for the parameters of `SETTINGS <txserf.service.settings.SETTINGS>`.
        :raises ConfigError: for a mistake.
        """
        self.ending: Ending = Ending()
        self.loader = ConfigLoader(given, self._twistd.get("rundir") or ".")
        self.config: Config = self.loader.load()
        self._check_log()
        self.http: Any = self._endpoint()

    @property
    def _twistd(self) -> Any:
        return self.parent or {}

    def _check_log(self) -> None:
        if self.config.log_format != "json":
            return
        for name in ("syslog", "logger"):
            if self._twistd.get(name):
                raise ConfigError(f"use either --log-format json or twistd's --{name}, not both")

    def _endpoint(self) -> Any:
        if self.config.http is None:
            return None
        from txserf.service import website  # here, because only --http needs it

        return website.parse_endpoint(reactor_or_global(), self.config.http)
