"""Valid arguments, for tests that try every command."""

from typing import Any

#: The required arguments of each command that has some.
REQUIRED: dict[str, dict[str, Any]] = {
    "auth": {"AuthKey": "k"},
    "event": {"Name": "e"},
    "force-leave": {"Node": "n"},
    "join": {"Existing": ["a:1"]},
    "monitor": {"LogLevel": "INFO"},
    "stop": {"Stop": 1},
    "query": {"Name": "q"},
    "respond": {"ID": 1},
    "install-key": {"Key": "k"},
    "use-key": {"Key": "k"},
    "remove-key": {"Key": "k"},
    "get-coordinate": {"Node": "n"},
}

# The name is a pattern that gives ``members-filtered`` a dedicated connection.
ARGUMENTS = {"name": "n.{1}", "node": "n1", "addresses": ["n2"], "level": "INFO", "key": "k"}
MORE_ARGUMENTS = {"auth_key": "wrong", "seq": 1, "id": 1}
