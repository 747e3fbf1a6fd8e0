"""
General helpers: callback chains, waiters, the log, reactors, files, processes, text for messages,
checks of arguments, and what `txserf.aio` and `txserf.blocking` share.

Of txserf, this package may import only ``constant`` and ``errors``.
"""
