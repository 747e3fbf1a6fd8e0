"""The two ways in which an agent rejects a request."""


class CommandError(Exception):
    """The agent replies with an error. The text is the error message."""


class CloseConnection(Exception):
    """The agent closes the connection. The text is for its log."""
