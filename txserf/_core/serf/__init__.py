"""The typed API: `Serf`, with its streams, log lines and queries."""
