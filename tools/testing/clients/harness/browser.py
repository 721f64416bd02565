"""Chromium, driven through the WebDriver protocol of chromedriver."""

import base64
import json
import os
import shutil
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness.places import free_port
from harness.until import HANG_SECONDS, until

QUIET = ["--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic", "--disable-gpu"]


def options(profile: Path) -> list[str]:
    """The options of a browser without a window that asks no other host. As root, it does not start with its sandbox."""
    return ["--headless", *QUIET, *(["--no-sandbox"] if os.geteuid() == 0 else []), f"--user-data-dir={profile}"]


def ask(url: str, body: dict[str, Any] | None = None, method: str | None = None) -> Any:  # noqa: ANN401 (JSON)
    request = urllib.request.Request(url, None if body is None else json.dumps(body).encode(), {"Content-Type": "application/json"}, method=method)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=HANG_SECONDS) as response:
        return json.load(response)["value"]


class Browser:
    """One tab."""

    def __init__(self, session: str) -> None:
        self.session = session

    def resize(self, width: int, height: int, *, is_phone: bool) -> None:
        metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": is_phone}
        self.devtools("Emulation.setDeviceMetricsOverride", metrics)

    def open(self, url: str) -> None:
        ask(f"{self.session}/url", {"url": url})

    def follow(self, xpath: str) -> None:
        """Clicks a link or a button, and waits for the next page."""
        self.evaluate("window.isOld = true")
        ask(f"{self.element(xpath)}/click", {})
        until(lambda: self.evaluate("!window.isOld && document.readyState == 'complete'"), what=f"the page behind {xpath}")

    def type(self, field: str, text: str) -> None:
        element = self.element(f"//input[@name='{field}']")
        ask(f"{element}/clear", {})
        ask(f"{element}/value", {"text": text})

    def evaluate(self, expression: str) -> Any:  # noqa: ANN401 (JSON)
        return ask(f"{self.session}/execute/sync", {"script": f"return {expression}", "args": []})

    def screenshot(self, file: Path) -> None:
        """The whole page."""
        size = self.devtools("Page.getLayoutMetrics", {})["cssContentSize"]
        picture = self.devtools("Page.captureScreenshot", {"captureBeyondViewport": True, "clip": {**size, "scale": 1}})
        file.write_bytes(base64.b64decode(picture["data"]))

    def element(self, xpath: str) -> str:
        (reference,) = ask(f"{self.session}/element", {"using": "xpath", "value": xpath}).values()
        return f"{self.session}/element/{reference}"

    def devtools(self, command: str, parameters: dict[str, Any]) -> Any:  # noqa: ANN401 (JSON)
        return ask(f"{self.session}/goog/cdp/execute", {"cmd": command, "params": parameters})


@contextmanager
def browser(profile: Path) -> Iterator[Browser]:
    port = free_port()
    root = f"http://127.0.0.1:{port}"

    def is_ready() -> bool:
        try:
            return bool(ask(f"{root}/status")["ready"])
        except OSError:
            return False

    with subprocess.Popen(["chromedriver", f"--port={port}"], stdout=subprocess.DEVNULL) as driver:
        try:
            until(is_ready, what="chromedriver")
            wanted = {"goog:chromeOptions": {"binary": shutil.which("chromium"), "args": options(profile)}}
            session = f"{root}/session/{ask(f'{root}/session', {'capabilities': {'alwaysMatch': wanted}})['sessionId']}"
            try:
                yield Browser(session)
            finally:
                ask(session, method="DELETE")
        finally:
            driver.terminate()
