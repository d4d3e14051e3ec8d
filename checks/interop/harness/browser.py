"""A headless Chromium, driven by the DevTools protocol through a pair of pipes."""

import base64
import json
import os
import select
import shutil

from .procs import Server, wait_for_value
from .steps import Failed, check

TIMEOUT_S = 60


class Browser:
    """A browser with one tab. `events` has what the tab has reported, such as its requests."""

    def __init__(self, context):
        program = shutil.which("chromium")
        check(program, "no chromium on PATH; install Debian's package chromium")
        home = context.directory("browser")
        for name in ("commands", "responses"):
            os.mkfifo(home / name)
        # A FIFO that is opened for reading and writing does not wait for the other side.
        self.commands, self.responses = (os.open(home / name, os.O_RDWR) for name in ("commands", "responses"))

        argv = [program, "--headless", "--remote-debugging-pipe", f"--user-data-dir={home / 'profile'}"]
        argv += [
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-background-networking",
            "--no-proxy-server",
            "--hide-scrollbars",
        ]
        if os.geteuid() == 0:
            argv.append("--no-sandbox")
        with_pipes = ["sh", "-c", 'exec "$@" 3<"$0/commands" 4>"$0/responses"', home, *argv]
        self.server = context.server(Server("chromium", with_pipes, context.log("chromium"))).start()

        self.received, self.last_id, self.session, self.events = b"", 0, None, []
        tab = self.call("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.call("Target.attachToTarget", targetId=tab, flatten=True)["sessionId"]
        for domain in ("Network", "Log", "Runtime"):
            self.call(f"{domain}.enable")

    def call(self, method, **params):
        """Sends a command and returns its result."""
        self.last_id += 1
        command = {"id": self.last_id, "method": method, "params": params}
        if self.session:
            command["sessionId"] = self.session
        os.write(self.commands, json.dumps(command).encode() + b"\0")

        while (message := self._receive()).get("id") != self.last_id:
            self.events.append(message)
        check("error" not in message, f"{method}: {message.get('error')}")
        return message["result"]

    def _receive(self):
        while b"\0" not in self.received:
            if not select.select([self.responses], [], [], TIMEOUT_S)[0]:
                raise Failed(f"no response of chromium within {TIMEOUT_S} s")
            self.received += os.read(self.responses, 1 << 20)
        message, _, self.received = self.received.partition(b"\0")
        return json.loads(message)

    def open(self, url):
        self.call("Page.navigate", url=url)
        wait_for_value(lambda: self.evaluate("location.href"), lambda href: href == url, TIMEOUT_S, url)

    def evaluate(self, script):
        """The value of a script in the page."""
        result = self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        check("exceptionDetails" not in result, f"{script}: {result.get('exceptionDetails')}")
        return result["result"].get("value")

    def wait_for_text(self, *phrases, seconds=30):
        """Waits until the visible text has all phrases; returns it."""

        def text():
            return self.evaluate("document.body?.innerText ?? ''")

        return wait_for_value(text, lambda seen: all(phrase in seen for phrase in phrases), seconds, f"text {phrases}")

    def reported(self, method):
        """The parameters of all events of one kind."""
        return [event["params"] for event in self.events if event.get("method") == method]

    def resize(self, width, height, scheme="light"):
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def screenshot(self, path):
        path.write_bytes(base64.b64decode(self.call("Page.captureScreenshot")["data"]))

    def close(self):
        self.server.kill()
        os.close(self.commands)
        os.close(self.responses)
