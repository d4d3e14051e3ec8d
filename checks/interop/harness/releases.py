"""The programs of the previous release, whose commit is in `checks/previous-release`, and those under test."""

import dataclasses
import os
import pathlib
import shutil

from .clusters import ROOT
from .procs import run
from .steps import check

BUILD_SECONDS = 3600


@dataclasses.dataclass(frozen=True)
class Binaries:
    """The programs of one version, in a directory such as `target/debug`."""

    directory: pathlib.Path

    @property
    def quorate(self) -> pathlib.Path:
        return self.directory / "quorate"

    def example(self, name: str) -> pathlib.Path:
        path = self.directory / "examples" / name
        check(path.exists(), f"no {path}: cargo build --workspace --example {name}")
        return path


def build_previous_release(*examples: str) -> Binaries:
    """Builds `quorate` and these examples of the previous release. Later calls reuse the build."""
    commit = (ROOT / "checks" / "previous-release").read_text().strip()
    source = ROOT / "target" / "previous-binaries" / commit
    if not source.exists():
        _extract(commit, source)

    # The programs must not replace those under test, whatever target directory the environment names.
    target = source / "target"
    argv = ["cargo", "build", "--quiet", "--locked", "--workspace", "--target-dir", str(target), "--bin", "quorate"]
    argv += [f"--example={name}" for name in examples]
    code, output = run(argv, BUILD_SECONDS, env={**os.environ, "CARGO_INCREMENTAL": "0"}, cwd=source)
    check(code == 0, f"the previous release cannot be built in {source}: {output[-800:]}")
    return Binaries(target / "debug")


def _extract(commit: str, source: pathlib.Path) -> None:
    """Writes the files of a commit to `source`, which appears only when it is complete."""
    partial = source.with_suffix(".partial")
    shutil.rmtree(partial, ignore_errors=True)
    partial.mkdir(parents=True)

    archive = partial / "source.tar"
    code, output = run(["git", "archive", "--output", str(archive), commit], cwd=ROOT)
    check(code == 0, f"git cannot read {commit}; a shallow clone needs `git fetch --unshallow`: {output}")
    shutil.unpack_archive(archive, partial)
    archive.unlink()
    partial.rename(source)
