"""What the agents of ``clusters.toml`` receive: which RPC key, and which commands."""

from pathlib import Path

import pytest

from tests.helpers.agents import Agent
from tests.helpers.cli_process import txserf


@pytest.fixture
def environ(auth_agent: Agent, tmp_path: Path) -> dict[str, str]:
    """Return an environment with the agent's RPC key, and a cluster "test" that has no key."""
    path = tmp_path / "txserf" / "clusters.toml"
    path.parent.mkdir()
    path.write_text(f'[test]\nagent = "{auth_agent.rpc}"\n')
    return {"XDG_CONFIG_HOME": str(tmp_path), "SERF_RPC_AUTH": str(auth_agent.rpc_auth)}


def test_a_cluster_without_a_key_does_not_get_that_of_the_environment(
    environ: dict[str, str],
) -> None:
    errors = txserf("members", "--cluster", "test", exit_code=1, environ=environ).stderr
    assert "add auth-key-file to [test] in clusters.toml" in errors
    assert "SERF_RPC_AUTH" not in errors


def test_the_variable_alone_does_not_choose_the_node_that_a_command_changes(
    environ: dict[str, str], auth_agent: Agent, tmp_path: Path
) -> None:
    environ["TXSERF_CLUSTER"] = "test"
    for command in ("leave", "join 127.0.0.1:1", "advertise a=1", "tags set a=1", "tags delete a"):
        errors = txserf(*command.split(), exit_code=2, environ=environ).stderr
        assert "--agent, or pass --cluster test" in errors, command

    key_file = tmp_path / "rpc.key"
    key_file.write_text(environ["SERF_RPC_AUTH"])
    txserf("--cluster=test", "tags", "set", "a=1", f"--auth-key-file={key_file}", environ=environ)
    txserf("tags", "delete", "a", "--agent", auth_agent.rpc, environ=environ)
