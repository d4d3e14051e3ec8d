"""Compares the failures of the previous release's programs with the list in `expected-failures.toml`."""

import tomllib
from fnmatch import fnmatchcase

import release


class ExpectedFailures:
    def __init__(self, text: str) -> None:
        self.entries = tomllib.loads(text).get("failure", [])

    def invalid_entries(self, changelog: str) -> list[str]:
        upgrading = " ".join(release.section(changelog, "### Upgrading").split())
        problems = []
        for entry in self.entries:
            step = " ".join(entry.get("step", "").split())
            if not step or not entry.keys() <= {"step", "programs", "tests"}:
                problems.append(f"an entry needs `step`, and besides may have only `programs` and `tests`: {entry}")
            elif step not in upgrading:
                problems.append(f"the section Upgrading of the current version in CHANGELOG.md lacks the step: {step}")
        return problems

    def is_expected(self, key: str, name: str) -> bool:
        return any(fnmatchcase(name, pattern) for pattern in self.patterns(key))

    def patterns(self, key: str) -> list[str]:
        return [pattern for entry in self.entries for pattern in entry.get(key, [])]

    def differences(self, key: str, results: dict[str, bool]) -> list[str]:
        """`key` is `programs` or `tests`. `results` says for each of them whether it has passed."""
        problems = []
        for name, has_passed in sorted(results.items()):
            if has_passed and self.is_expected(key, name):
                problems.append(f'passes, but is listed in `{key}`: "{name}"')
            elif not has_passed and not self.is_expected(key, name):
                problems.append(f'fails, and is not listed in `{key}`: "{name}"')

        for pattern in self.patterns(key):
            if not any(fnmatchcase(name, pattern) for name in results):
                problems.append(f'is listed in `{key}`, but matches nothing that was tried: "{pattern}"')
        return problems
