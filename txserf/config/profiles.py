"""The option ``--cluster``, which reads ``~/.config/txserf/clusters.toml``."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click
import msgspec

from txserf.rpc.arguments import did_you_mean


class ClusterProfile(msgspec.Struct, rename="kebab", forbid_unknown_fields=True):
    agent: str
    auth_key_file: str | None = None


def resolve_agent_options(options: Mapping[str, Any]) -> tuple[str | None, str | None]:
    """
    Return ``--agent`` and ``--auth-key-file``, or their values for ``--cluster`` or ``$TXSERF_CLUSTER``.

    :raises click.UsageError: if the cluster is not in the file, or the file is invalid.
    """
    name, agent, key = options["cluster"], options["agent"], options["auth_key_file"]
    if name == "":
        raise click.UsageError("--cluster is empty; leave it out to use the default")
    if name is not None and agent is not None:
        raise click.UsageError("use either --agent or --cluster, not both")
    if agent is None:
        name = name or os.environ.get("TXSERF_CLUSTER")
    if name:
        clusters = read_clusters()
        if name not in clusters:
            raise click.UsageError(
                f"{_profiles_path()} has no table [{name}]{did_you_mean(name, clusters)}"
            )
        agent, file = clusters[name].agent, clusters[name].auth_key_file
        if key is None and file is not None:
            key = str(_profiles_path().parent / os.path.expanduser(file))
    return agent, key


def _profiles_path() -> Path:
    return Path(
        os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"),
        "txserf",
        "clusters.toml",
    )


def read_clusters() -> dict[str, ClusterProfile]:
    """Return the clusters of the user by name, or raise `click.UsageError`."""
    path = _profiles_path()
    try:
        return msgspec.toml.decode(path.read_bytes(), type=dict[str, ClusterProfile])
    except ImportError:
        raise click.UsageError("--cluster needs tomli; run: pip install tomli") from None
    except OSError as error:
        raise click.UsageError(f"cannot read {path}: {error.strerror}") from None
    except (ValueError, msgspec.MsgspecError) as error:
        raise click.UsageError(f"{path}: {error}") from None
