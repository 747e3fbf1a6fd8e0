"""The network lab: real agents in network namespaces that lose packets."""
