"""Runs the commands of a page of the documentation as they are printed."""

import os
import re

from . import procs
from .steps import check

STEP = re.compile(r"^<!-- step: (\S+) -->\n```sh\n(.*?)^```", re.MULTILINE | re.DOTALL)


class Runbook:
    """The shell blocks of a page, each named by a comment before it. They run in the directory `home`."""

    def __init__(self, context, page):
        text = page.read_text()
        self.steps = {name: block.splitlines() for name, block in STEP.findall(text)}
        # Blocks of Rust and of properties have no commands.
        blocks = text.count("```") // 2 - text.count("```rust") - text.count("```properties")
        check(len(self.steps) == blocks, f"{page} has a block without a name of its own")
        self.unused = set(self.steps)
        self.home = context.directory("operator")
        programs = context.directory("programs")
        (programs / "quorate").symlink_to(context.quorate)
        self.path = f"{programs}:{os.environ['PATH']}"

    def run(self, name, variables, server=None, ok=True):
        """Runs a block; returns its output. `quorate start` runs as `server`. Without `ok`, a command must fail."""
        self.unused.discard(name)
        env = {**os.environ, "PATH": self.path, **{key: str(value) for key, value in variables.items()}}
        output = ""
        for line in self.steps[name]:
            if line.startswith("quorate start "):
                server.argv, server.env = ["bash", "-uc", f"exec {line}"], env
                server.start()
                continue
            code, out = procs.run(["bash", "-uc", line], seconds=120, env=env, cwd=self.home)
            output += out
            if code == 1 and not ok:
                return output
            check(code == 0, f"`{line}` ended with {code}: {out[-900:]}")
        check(ok, f"{name} did not fail: {output[-900:]}")
        return output
