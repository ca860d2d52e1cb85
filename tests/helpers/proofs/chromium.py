"""One tab of a headless Chromium, driven by the DevTools protocol over a pipe."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import IO, Any


class Tab:
    def __init__(self, commands: IO[bytes], answers: IO[bytes]) -> None:
        self._commands, self._answers = commands, answers
        self._ids = count(1)
        self._session: dict[str, str] = {}
        self._events: list[dict[str, Any]] = []
        target = self.call("Target.createTarget", url="about:blank")
        self._session = self.call("Target.attachToTarget", **target, flatten=True)
        self.call("Page.enable")
        self.call("Page.setInterceptFileChooserDialog", enabled=True)

    def call(self, method: str, **parameters: Any) -> Any:
        number = next(self._ids)
        self._commands.write(
            json.dumps({"id": number, "method": method, "params": parameters} | self._session).encode()
        )
        self._commands.write(b"\0")
        self._commands.flush()
        while (message := self._read()).get("id") != number:
            self._events.append(message)
        assert "error" not in message, message
        return message["result"]

    def evaluate(self, expression: str) -> Any:
        done = self.call("Runtime.evaluate", expression=expression, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in done, done
        return done["result"].get("value")

    def open(self, page: Path) -> None:
        self._events.clear()
        self.call("Page.navigate", url=page.as_uri())
        self._event("Page.loadEventFired")

    def click(self, selector: str) -> None:
        for kind in ("mousePressed", "mouseReleased"):
            self.call("Input.dispatchMouseEvent", type=kind, button="left", clickCount=1, **self._middle(selector))

    def choose(self, button: str, *files: Path) -> None:
        """Click the button, and pick files in the dialog that opens."""
        self._events.clear()
        self.click(button)
        node = self._event("Page.fileChooserOpened")["backendNodeId"]
        self.call("DOM.setFileInputFiles", backendNodeId=node, files=list(map(str, files)))

    def drop(self, selector: str, *files: Path) -> None:
        data = {"items": [], "files": list(map(str, files)), "dragOperationsMask": 1}
        for kind in ("dragEnter", "dragOver", "drop"):
            self.call("Input.dispatchDragEvent", type=kind, data=data, **self._middle(selector))

    def _middle(self, selector: str) -> dict[str, float]:
        box = self.evaluate(f"document.querySelector({selector!r}).getBoundingClientRect().toJSON()")
        return {"x": box["x"] + box["width"] / 2, "y": box["y"] + box["height"] / 2}

    def _event(self, method: str) -> Any:
        while (message := self._events.pop(0) if self._events else self._read()).get("method") != method:
            pass
        return message["params"]

    def _read(self) -> Any:
        message = bytearray()
        while (byte := self._answers.read(1)) != b"\0":
            assert byte, "Chromium has ended"
            message += byte
        return json.loads(message)


@contextmanager
def chromium(profile: Path) -> Iterator[Tab]:
    """Chromium reads commands from descriptor 3, and answers on 4.  The sandbox does not work for root."""
    start = (
        'exec chromium --headless --no-sandbox --remote-debugging-pipe --user-data-dir="$0" 3<&0 4>&1 >/dev/null 2>&1'
    )
    with subprocess.Popen(["sh", "-c", start, profile], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin
        assert process.stdout
        try:
            yield Tab(process.stdin, process.stdout)
        finally:
            process.terminate()
