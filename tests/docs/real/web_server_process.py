"""A web server that answers with the name of its member, in a process that a test can kill."""

import subprocess
import sys

import txserf
from tests.helpers.agents import Agent

_PROGRAM = """
import http.server, sys

class Name(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        name = sys.argv[1].encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(name)))
        self.end_headers()
        self.wfile.write(name)

    def log_message(self, *args):
        pass

server = http.server.HTTPServer(("127.0.0.1", 0), Name)
print(server.server_port, flush=True)
server.serve_forever()
"""


class WebProcess:
    """The web server of an agent's node, advertised with the tags ``role`` and ``http``."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._process = subprocess.Popen(
            [sys.executable, "-c", _PROGRAM, agent.name], stdout=subprocess.PIPE, text=True
        )
        assert self._process.stdout is not None
        with self._process.stdout as output:
            self._port = output.readline().strip()

    async def advertise(self) -> None:
        async with txserf.Serf(self._agent.rpc) as serf:
            await serf.set_tags({"role": "web", "http": self._port})

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
