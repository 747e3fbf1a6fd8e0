"""
The Twisted client. To see how it works, read ``connection/protocol.py`` and then ``factory.py``.

- ``rpc``: Serf's RPC without I/O: the codec, the commands, and values such as `Member`.
- ``connection``: `SerfProtocol`, `SerfClientFactory`, and failover.
- ``session``: retrying requests after a loss, and dedicated connections for slow commands.
- ``client``: `Client`, the API of serf-python.
- ``serf``: `Serf`, the typed API.

Each may import those above it in this list, except that ``serf`` does not import ``client``. Of the
rest of txserf, this package may import only ``_support``, ``constant`` and ``errors``.
"""
