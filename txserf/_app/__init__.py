"""
The ``txserf`` command and the twistd service. Only this package may replace signal handlers.

- ``config``: reads and checks options and configuration files.
- ``formatting``: members and events as text, tables and inventories.
- ``web``: the HTTP API, the metrics and the page.
- ``service``: ``txserf run`` and ``twistd txserf``.
- ``cli``: the commands.

Each may import those above it in this list, and also ``_cluster``, ``embedded``, ``_core``,
``_support``, ``constant`` and ``errors``.
"""
