"""
Connections to agents: the protocol, failover, and retrying requests after a loss.

Programs use `SerfProtocol` and `SerfClientFactory`, as far as the documentation describes them.
Everything else is private to txserf.
"""
