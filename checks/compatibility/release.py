"""The previous release, and what the changelog says about the changes since then."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COMMIT = (ROOT / "checks/previous-release").read_text().strip()


def git(*arguments: str) -> bytes:
    result = subprocess.run(["git", *arguments], cwd=ROOT, stdout=subprocess.PIPE)
    if result.returncode != 0:
        sys.exit(f"Could not read the previous release, {COMMIT}. A shallow clone needs `git fetch --unshallow`.")
    return result.stdout


def read(path: str) -> str:
    """The content of a file of the previous release."""
    return git("show", f"{COMMIT}:{path}").decode()


def crates() -> list[str]:
    """The names of the previous release's crates."""
    return git("ls-tree", "-d", "--name-only", f"{COMMIT}:crates").decode().split()


def version_of(manifest: str) -> str:
    return str(tomllib.loads(manifest)["workspace"]["package"]["version"])


def current_version() -> str:
    return version_of((ROOT / "Cargo.toml").read_text())


def section(page: str, heading: str) -> str:
    """The text below a heading such as `## 0.2.0`, with its subsections. A date may follow in the heading."""
    level = heading.index(" ")
    found = re.search(rf"^{re.escape(heading)}(?: [^\n]*)?\n(.*?)(?=^#{{2,{level}}} |\Z)", page, re.M | re.S)
    return found[1] if found else ""


def changelog() -> str:
    """The changelog's section of the current version."""
    # Until the version is raised, that section describes the release itself, and so announces no later change.
    if current_version() == version_of(read("Cargo.toml")):
        return ""
    return section((ROOT / "CHANGELOG.md").read_text(), f"## {current_version()}")
