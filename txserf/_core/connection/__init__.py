"""
The connection to an agent: the Twisted protocol, and the factory that reconnects and fails over.

Programs use `SerfProtocol` and `SerfClientFactory`, as far as the documentation describes them.
Everything else is private to txserf.
"""
