"""
Keep a hosts file of the members that are alive, until you stop the program.

    SERF_RPC_ADDR=10.0.0.1,10.0.0.2 python hosts_file.py /etc/hosts.serf [COMMAND]

When members join or leave, it writes the file again and runs the command. It needs
``pip install jinja2``.
"""

import sys
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorCore
from twisted.internet.task import react
from twisted.logger import globalLogBeginner, textFileLogObserver

import txserf

SOURCE = Path(__file__).parent / "hosts.j2"


async def main(reactor: IReactorCore, destination: str, command: str | None = None) -> None:
    globalLogBeginner.beginLoggingTo([textFileLogObserver(sys.stdout)], redirectStandardIO=False)
    async with txserf.Serf() as serf:
        template = txserf.Template(txserf.ClusterView(serf), SOURCE, destination, reload=command)
        template.startService()
        reactor.addSystemEventTrigger("before", "shutdown", template.stopService)
        await Deferred()  # until you stop the program


if __name__ == "__main__":
    react(main, sys.argv[1:])
