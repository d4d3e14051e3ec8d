"""Copies the previous release's examples and the programs of its guides, and makes them depend on today's crates."""

import os
import re
import shutil
import subprocess
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import release
from release import ROOT

# It has a workspace of its own, which keeps its many dependencies apart.
TENANT_SERVICE = "examples/tenant_service"


@dataclass(frozen=True)
class GuideProgram:
    # The page and the line, such as `docs/raft.md:28`.
    name: str
    code: str
    is_runnable: bool

    @property
    def path(self) -> str:
        return "guides/src/bin/" + re.sub(r"\W", "-", self.name) + ".rs"


def code_blocks(page: str, text: str) -> Iterator[GuideProgram]:
    """The blocks that rustdoc compiles, with their hidden lines."""
    for block in re.finditer(r"^```rust(,no_run)?\n(.*?)^```$", text, re.M | re.S):
        line = text.count("\n", 0, block.start()) + 1
        yield GuideProgram(f"{page}:{line}", re.sub(r"(?m)^( *)#( |$)", r"\1", block[2]), not block[1])


def with_main(code: str) -> str:
    """Adds a function `main` as rustdoc does."""
    if re.search(r"\bfn main\(", code):
        return code
    if code.rstrip().endswith("(())"):
        return f"fn main() {{ fn run() -> Result<(), impl std::fmt::Debug> {{\n{code}}} run().unwrap() }}\n"
    return f"fn main() {{\n{code}}}\n"


def guide_programs(tree: Path) -> list[GuideProgram]:
    """The programs in the pages that the release's crates include as doctests."""
    pages = {
        (source.parent / page).resolve()
        for source in tree.glob("crates/*/src/lib.rs")
        for page in re.findall(r'#\[doc = include_str!\("(.*\.md)"\)\]', source.read_text())
    }
    programs = [
        GuideProgram(block.name, with_main(block.code), block.is_runnable)
        for page in sorted(pages)
        for block in code_blocks(str(page.relative_to(tree)), page.read_text())
    ]
    if not programs:
        raise SystemExit("No crate of the previous release includes a guide. Adapt checks/compatibility/workspace.py.")
    return programs


def is_removed_by_upgrade(crate: str, feature: str, changelog: str) -> bool:
    """Whether a step of the upgrade tells users to remove this feature from their manifests."""
    steps = " ".join(release.section(changelog, "### Upgrading").split())
    return f"Remove the feature `{feature}` of `{crate}`" in steps


def write_guides_package(tree: Path, programs: list[GuideProgram]) -> None:
    """A package with a binary for each program. It depends on the release's crates, with their remaining features."""
    lines = ["[package]", 'name = "guides"', "edition.workspace = true", "[dependencies]"]
    features = set()
    for crate in release.crates():
        released = tomllib.loads(release.read(f"crates/{crate}/Cargo.toml")).get("features", {})
        features.update(released)
        own_features = [name for name in released if not is_removed_by_upgrade(crate, name, release.changelog())]
        lines.append(f'{crate} = {{ path = "../crates/{crate}", features = {own_features} }}')

    code = "".join(program.code for program in programs)
    for name in tomllib.loads(release.read("Cargo.toml"))["workspace"]["dependencies"]:
        if not name.startswith("quorate") and re.search(rf"\b{name.replace('-', '_')}::", code):
            lines.append(f"{name}.workspace = true")

    # A doctest sees the features of its crate, and some of them compile only with a feature.
    lines += ["[features]", *(f"{feature} = []" for feature in sorted(features))]

    (tree / "guides/src/bin").mkdir(parents=True)
    (tree / "guides/Cargo.toml").write_text("\n".join(lines))
    for program in programs:
        (tree / program.path).write_text("#![allow(unused)] " + program.code)


def edit(path: Path, pattern: str, replacement: str) -> None:
    path.write_text(re.sub(pattern, replacement, path.read_text()))


def create(tree: Path) -> list[GuideProgram]:
    """Replaces the directory `tree`, and returns the programs that it has taken from the guides."""
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    # With the time of now, because cargo recognizes changed files by their time.
    subprocess.run(["tar", "-xm"], input=release.git("archive", release.COMMIT), cwd=tree, check=True)

    programs = guide_programs(tree)
    write_guides_package(tree, programs)
    shutil.rmtree(tree / "crates")

    # The tests' helpers use internal crates, so they are today's too.
    manifests = [tree / "Cargo.toml", tree / "guides/Cargo.toml", *tree.glob("examples/**/Cargo.toml")]
    for manifest in manifests:
        ours = r'path = "(?:\.\./)*(crates/[^"]*|checks/test-support)"(?:, version = "[^"]*")?'
        edit(manifest, ours, rf'path = "{ROOT}/\1"')

    # One workspace for the rest, so that our crates are compiled once.
    members = ["guides"]
    for manifest in sorted(set(tree.glob("examples/**/Cargo.toml")) - {tree / TENANT_SERVICE / "Cargo.toml"}):
        edit(manifest, r"(?m)^\[workspace\]$", "")
        members.append(os.path.relpath(manifest.parent, tree))
    edit(tree / "Cargo.toml", r"(?m)^members = \[[^\]]*\]", f"members = {members}")
    edit(tree / "Cargo.toml", r"(?m)^default-members = \[[^\]]*\]", "")

    # With the same version, cargo would take the build of today's service in a shared directory for this one.
    edit(tree / TENANT_SERVICE / "Cargo.toml", r'(?m)^version = ".*"', 'version = "0.0.0-previous"')

    # Today's versions of other packages are those that today's crates accept, and many of them are already built.
    for lock_file in ("Cargo.lock", f"{TENANT_SERVICE}/Cargo.lock"):
        shutil.copy(ROOT / lock_file, tree / lock_file)
    return programs
