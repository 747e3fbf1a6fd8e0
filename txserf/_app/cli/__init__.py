"""
The command ``txserf``.

`main` parses a command line, and `runner` runs one of the `commands` in the reactor.

``--help`` and every completion load all commands. To keep that quick, the commands import Twisted
and most of txserf lazily.
"""
