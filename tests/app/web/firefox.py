"""
A headless Firefox, with the interface of `tests.app.web.browser`.

The reactor controls it with WebDriver BiDi over a WebSocket, so it needs no driver program.
"""

import json
import os
import re
import shutil
import struct
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any
from unittest import SkipTest

from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.protocol import Protocol

from tests.app.web.browser import MOVABLE_CLOCK, Browser, Page
from tests.helpers.in_reactor import reactor

# The browser must not contact any other host.
_PREFERENCES = {
    "network.dns.disabled": True,
    "network.proxy.type": 0,
    "network.trr.mode": 5,
    "network.captive-portal-service.enabled": False,
    "network.connectivity-service.enabled": False,
    "services.settings.server": "data:,#remote-settings-dummy/v1",
    "app.normandy.enabled": False,
    "app.update.disabledForTesting": True,
    "extensions.update.enabled": False,
    "datareporting.policy.dataSubmissionEnabled": False,
    "datareporting.healthreport.uploadEnabled": False,
}

# WebDriver's characters for keys.
_KEYS = {
    "Tab": "\ue004",
    "Enter": "\ue006",
    "Shift": "\ue008",
    "Escape": "\ue00c",
    "End": "\ue010",
    "Home": "\ue011",
    "ArrowUp": "\ue013",
    "ArrowDown": "\ue015",
}


def find_firefox() -> str:
    """Return the path of the browser, or skip the test."""
    path = shutil.which("firefox-esr") or shutil.which("firefox")
    if path is None:
        raise SkipTest("no firefox: apt-get install firefox-esr")
    return path


class WebSocket(Protocol):
    """As much of RFC 6455 as Firefox needs: messages of JSON, each in one frame."""

    transport: Any

    def __init__(self, on_message: Callable[[Any], None]) -> None:
        self.opened: Deferred[None] = Deferred()
        self._on_message = on_message
        self._buffer = b""

    def connectionMade(self) -> None:
        self.transport.write(
            b"GET /session HTTP/1.1\r\nHost: 127.0.0.1:%d\r\n"
            b"Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
            b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n" % self.transport.getPeer().port
        )

    def send(self, text: bytes) -> None:
        if len(text) < 126:
            length = struct.pack("!B", 0x80 | len(text))
        else:
            length = struct.pack("!BH", 0x80 | 126, len(text))
        self.transport.write(b"\x81" + length + b"\1\1\1\1" + bytes(byte ^ 1 for byte in text))

    def dataReceived(self, data: bytes) -> None:
        self._buffer += data
        if not self.opened.called:
            if b"\r\n\r\n" not in self._buffer:
                return
            self._buffer = self._buffer.partition(b"\r\n\r\n")[2]
            self.opened.callback(None)

        while len(self._buffer) >= 10:  # the longest header, and less than any message
            start = {126: 4, 127: 10}.get(self._buffer[1], 2)
            end = start + int.from_bytes(self._buffer[2:start] or self._buffer[1:2], "big")
            if len(self._buffer) < end:
                return
            frame, self._buffer = self._buffer[:end], self._buffer[end:]
            if frame[0] == 0x81:  # text
                self._on_message(json.loads(frame[start:]))


class Firefox(Browser):
    """A running Firefox."""

    def spawn(self, folder: Path) -> None:
        lines = [f'user_pref("{key}", {json.dumps(value)});' for key, value in _PREFERENCES.items()]
        (folder / "user.js").write_text("\n".join(lines))
        self._output = b""
        self._port: Deferred[int] = Deferred()
        self._socket = WebSocket(self._message_received)
        command = [find_firefox(), "--headless", "--remote-debugging-port=0", f"--profile={folder}"]
        # Without the second variable, a release ignores "services.settings.server".
        variables = {"HOME": str(folder), "MOZ_REMOTE_SETTINGS_DEVTOOLS": "1"}
        reactor.spawnProcess(self, command[0], command, env={**os.environ, **variables})

    def childDataReceived(self, childFD: int, data: bytes) -> None:
        self._output += data
        address = re.search(rb"BiDi listening on ws://127.0.0.1:(\d+)\n", self._output)
        if address and not self._port.called:
            self._port.callback(int(address[1]))

    async def connect(self) -> None:
        endpoint = TCP4ClientEndpoint(reactor, "127.0.0.1", await self._port)
        await connectProtocol(endpoint, self._socket)
        await self._socket.opened
        await self.send("session.new", capabilities={})
        await self.send("session.subscribe", events=["log.entryAdded", "network.beforeRequestSent"])
        await self.send("script.addPreloadScript", functionDeclaration=f"() => {MOVABLE_CLOCK}")

    async def open(self, url: str, **device: Any) -> Page:
        context = (await self.send("browsingContext.create", type="tab"))["context"]
        page = self._pages[context] = FirefoxPage(self, context)
        await page.emulate(**device)
        await page.send("browsingContext.navigate", url=url, wait="complete")
        return page

    async def close(self) -> None:
        self.send("browser.close").addErrback(lambda _: None)
        await self._ended

    def write(self, message: bytes) -> None:
        self._socket.send(message)

    def page_of(self, message: Mapping[str, Any]) -> Page | None:
        event = message["params"]
        return self._pages.get(event.get("source", event).get("context"))


class FirefoxPage(Page):
    """A page in Firefox."""

    def send(self, method: str, **parameters: Any) -> Deferred[Any]:
        """Send a command of WebDriver BiDi."""
        return self._browser.send(method, context=self._session, **parameters)

    def event_received(self, method: str, event: Mapping[str, Any]) -> None:
        if method == "network.beforeRequestSent":
            self.requests.append(event["request"]["url"])
        elif event["level"] in ("error", "warn"):
            self.errors.append(json.dumps(event))

    async def close(self) -> None:
        await self.send("browsingContext.close")

    async def emulate(
        self, width: int = 1280, height: int = 1200, *, dark: bool = False, scale: float = 1.0
    ) -> None:
        assert not dark, "BiDi cannot emulate a color scheme"
        viewport = {"width": width, "height": height}
        await self.send("browsingContext.setViewport", viewport=viewport, devicePixelRatio=scale)

    async def evaluate(self, script: str) -> Any:
        response = await self.send(
            "script.evaluate",
            expression=script,
            target={"context": self._session},
            awaitPromise=True,
            userActivation=True,
        )
        assert response["type"] == "success", (script, response)
        return _plain(response["result"])

    async def insert_text(self, text: str) -> None:
        await self.evaluate(f"document.execCommand('insertText', false, {json.dumps(text)})")

    async def press(self, *keys: str) -> None:
        actions = []
        for key in keys:
            values = [_KEYS[part] for part in key.split("+")]
            actions += [{"type": "keyDown", "value": value} for value in values]
            actions += [{"type": "keyUp", "value": value} for value in reversed(values)]
        keyboard = {"type": "key", "id": "keyboard", "actions": actions}
        await self.send("input.performActions", actions=[keyboard])


def _plain(remote: Mapping[str, Any]) -> Any:
    """Return the Python value for a RemoteValue of BiDi."""
    if remote["type"] == "array":
        return [_plain(item) for item in remote["value"]]
    if remote["type"] == "object":
        return {key: _plain(value) for key, value in remote.get("value", ())}
    return remote.get("value")
