"""The fluent API: `Client`, with its requests and responses."""
