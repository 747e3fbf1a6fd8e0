"""The keys with which a node encrypts its gossip."""

import base64
import binascii

from txserf._core.rpc.codec import as_bytes


class InvalidKey(ValueError):
    """A keyring rejects a key. The text is Serf's error message."""


class Keyring:
    """
    The gossip keys that a node accepts. It encrypts its own gossip with the first one.

    :param keys: keys of 16, 24 or 32 bytes, encoded in base64.
    """

    def __init__(self, *keys: str) -> None:
        self._keys: list[bytes] = []
        for key in keys:
            self.install(decode_key(key))

    @property
    def keys(self) -> list[str]:
        """The keys in base64, the primary key first."""
        return [base64.b64encode(key).decode() for key in self._keys]

    def install(self, key: bytes) -> None:
        """Add a key, unless the node already has it."""
        if len(key) not in (16, 24, 32):
            raise InvalidKey("key size must be 16, 24 or 32 bytes")
        if key not in self._keys:
            self._keys.append(key)

    def use(self, key: bytes) -> None:
        """Make this the primary key, with which the node encrypts."""
        if key not in self._keys:
            raise InvalidKey("Requested key is not in the keyring")
        self._keys.remove(key)
        self._keys.insert(0, key)

    def remove(self, key: bytes) -> None:
        """Remove a key, if the node has it."""
        if self._keys and key == self._keys[0]:
            raise InvalidKey("Removing the primary key is not allowed")
        if key in self._keys:
            self._keys.remove(key)


def decode_key(key: str) -> bytes:
    try:
        return base64.b64decode(as_bytes(key), validate=True)
    except binascii.Error:
        raise InvalidKey("illegal base64 data at input byte 0") from None
