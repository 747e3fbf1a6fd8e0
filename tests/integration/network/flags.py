"""A scenario for ``examples/flags.py``."""

import ast
import subprocess
import sys

from tests.helpers.agents import HANG_TIMEOUT
from tests.helpers.paths import ROOT
from tests.integration.network.lab import Lab, Node, wait_until


def shared_flags(lab: Lab) -> None:
    """The flags of the example converge after a burst, a restart and a partition."""
    n1, n2, n3, n4, n5 = lab.start_cluster(5)
    programs: dict[Node, subprocess.Popen[bytes]] = {}
    expected: dict[str, str] = {}

    def run(node: Node, **flags: str) -> None:
        """Start the program of a node, or replace it with one that knows nothing."""
        if node in programs:
            programs[node].terminate()
            assert programs[node].wait(HANG_TIMEOUT) == 0, node.log("flags.log")
        (node.folder / "flags.log").write_text("")
        command = ["env", f"SERF_RPC_ADDR={node.address}", sys.executable]
        settings = [f"{key}={value}" for key, value in flags.items()]
        programs[node] = node.spawn("flags.log", *command, f"{ROOT}/examples/flags.py", *settings)
        expected.update(flags)

    def converged() -> bool:
        return all(printed_flags(node) == expected for node in lab.nodes)

    for node in (n2, n3, n4, n5):
        run(node)
    run(n1, **{f"flag{number}": "on" for number in range(300)})
    wait_until(converged)

    # Nobody sends events again, so only queries can bring the flags to the new program.
    n2.stop_agent()
    n3.stop_agent()
    run(n3, flag0="off")
    n2.start_agent(join=lab.nodes)
    n3.start_agent(join=lab.nodes)
    wait_until(converged)

    lab.partition([n4, n5])
    wait_until(lambda: len(n1.alive()) == 3)
    run(n1, color="red", size="large")
    wait_until(lambda: printed_flags(n2) == expected)
    run(n5, color="blue")
    wait_until(lambda: printed_flags(n4).get("color") == "blue")
    assert printed_flags(n2)["color"] == "red"
    lab.heal()
    wait_until(converged)
    assert not [node for node in lab.nodes if "Traceback" in node.log("flags.log")]


def printed_flags(node: Node) -> dict[str, str]:
    """Return the last value that the program of a node has printed for each key."""
    changes = (row for row in node.rows("flags.log") if row[1:2] == ["="])
    return {ast.literal_eval(key): ast.literal_eval(value) for key, _, value in changes}
