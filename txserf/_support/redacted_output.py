"""
Keeps the end of a script's output, and hides the RPC keys in it.

With the key ``s3cret``, the output ``key: s3cret`` becomes ``key: ***``. But a script that is
killed may have written only ``key: s3cre``, which does not contain the key. So an output that may
be incomplete also loses the end of its last line.
"""

from collections.abc import Iterable

#: How many bytes of a script's output are kept: the last ones.
OUTPUT_LIMIT = 8192

# The smallest buffer that programs such as grep fill before they write to a pipe.
_STDIO_BUFFER_SIZE = 1024


class RedactedOutput:
    """The last bytes that a script has written, with ``***`` in place of every RPC key."""

    def __init__(self, rpc_keys: Iterable[str | None]) -> None:
        secrets = {key.encode("utf-8", "surrogateescape") for key in rpc_keys if key}
        self._secrets = sorted(secrets, key=len, reverse=True)  # one may contain another
        self._data = b""

    def append(self, data: bytes) -> None:
        """Add what the script has written, and drop the oldest bytes beyond the limit."""
        output = self._data + data
        for secret in self._secrets:  # before the cut, which could fall inside a secret
            output = output.replace(secret, b"***")
        self._data = output[-OUTPUT_LIMIT:]

    def after_exit(self, exit_code: int | None, signal: int | None, *, is_open: bool) -> bytes:
        """
        Return the output of a script whose shell has exited, or was killed by *signal*.

        :param is_open: whether another program of the script can still write to the output.
        """
        if signal is not None:
            return self.after_interruption()

        # A filter that has not finished has only written full buffers, which may end in a secret.
        filter_may_be_unfinished = is_open or exit_code != 0
        if filter_may_be_unfinished and len(self._data) >= _STDIO_BUFFER_SIZE:
            return self.after_interruption()
        return self._data

    def after_interruption(self) -> bytes:
        """Return the output of an unfinished script, whose last line may end inside a secret."""
        if not self._secrets:
            return self._data
        # Always cut the length of the longest secret. If we cut only a matching beginning, a member
        # could guess the secret one byte at a time.
        lines, newline, last_line = self._data.rpartition(b"\n")
        return lines + newline + last_line[: -len(self._secrets[0])]
