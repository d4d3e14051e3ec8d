"""`api.py LISTS` fails if an item of a stable crate is removed or changed, and the changelog does not name it.

It compares the lists of public items in the directory `LISTS` with those of the previous release.

The changelog names a member as `Type::member`, or with `Type` and `member` in backticks in one paragraph or list item.
An implemented trait counts as a member. The name of a removed or moved type also covers its members.
"""

import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import release

DECLARATION = re.compile(
    r"(?:#\[.*?\] )*pub (?P<kind>(?:(?:async|const|enum|fn|macro|mod|proc|static|struct|trait|type|unsafe|use) )*)"
    r"[#\[]*(?P<path>\w+(?:::\w+)*)"
)
MODULES = re.compile(r"\b(?:[a-z_][a-z0-9_]*::)+")


@dataclass(frozen=True)
class Item:
    """One promise of a list. Types in the signature have no modules, so moving a type changes only that type."""

    modules: tuple[str, ...]
    # Such as `("Raft", "append")`, `("Raft", "Debug")` or `("format",)`.
    names: tuple[str, ...]
    signature: str
    kind: str = field(compare=False)

    @property
    def path(self) -> tuple[str, ...]:
        return self.modules + self.names


def mask_generics(text: str) -> str:
    """Replaces everything in angle brackets with NUL characters, and keeps the positions of the rest."""
    masked, depth = "", 0
    for previous, char in zip(" " + text, text):
        depth += char == "<"
        masked += "\0" if depth else char
        depth -= char == ">" and previous != "-"
    return masked


def make_item(path: str, signature: str, kind: str) -> Item:
    *parents, name = path.split("::")
    modules = tuple(parent for parent in parents if parent[0].islower())
    return Item(modules, (*parents[len(modules) :], name), MODULES.sub("", signature), kind)


def parse_line(line: str) -> Iterator[Item]:
    masked = mask_generics(line)
    if declaration := DECLARATION.match(masked.replace("\0", "")):
        yield make_item(declaration["path"], line, declaration["kind"].strip())
        return

    impl = re.match(r"((?:unsafe )?impl\0* )(?:(.*?) for )?(.*)", masked)
    if not impl:
        sys.exit(f"checks/compatibility/api.py cannot parse this line of a list: {line}")
    own_type = re.match(r"(?:&|'\w+ |mut |dyn )*(\w+(?:::\w+)*)", impl[3])
    if not impl[2] and own_type:
        yield make_item(own_type[1], line, "impl")

    # The traits of a type share a line, but each is a promise of its own.
    for trait in re.finditer(r"[^ +]+", impl[2] or ""):
        text = line[impl.start(2) + trait.start() : impl.start(2) + trait.end()]
        name = MODULES.sub("", trait[0]).strip("\0")
        signature = line[: impl.start(2)] + text + line[impl.end(2) :]
        yield make_item(f"{own_type[1]}::{name}" if own_type else name, signature, "impl")


def parse(text: str) -> set[Item]:
    # Users do not see the modules of the internal crates, whose items follow those of the crate itself.
    own, *reexported = re.split(r"^// Re-exported from .*", text, flags=re.M)
    lines = own.splitlines() + MODULES.sub("", "".join(reexported)).splitlines()
    return {item for line in lines if line for item in parse_line(line)}


def removed_or_changed(old: set[Item], new: set[Item]) -> Iterator[Item]:
    declared = {(item.path, item.kind) for item in new}
    parents = {item.path[:-1] for item in new}
    signatures = {(item.names, item.signature) for item in new}
    removed = {item.path for item in old if item.kind != "impl" and (item.path, item.kind) not in declared}

    for item in old - new:
        is_member = len(item.names) > 1
        if is_member and item.modules + item.names[:1] in removed:
            continue
        # A type with two paths has its members below only one of them, which a new re-export can change.
        if is_member and item.modules + item.names[:1] not in parents and (item.names, item.signature) in signatures:
            continue
        yield item


def breaking_additions(old: set[Item], new: set[Item]) -> Iterator[Item]:
    """New variants and fields of exhaustive types, and new members of traits.

    The lists show neither private fields nor default methods, so some of these additions break nobody.
    """
    paths = {item.path for item in old}
    exhaustive = {item.path: item.kind for item in old if item.kind != "impl" and "#[non_exh" not in item.signature}
    for item in new:
        parent = exhaustive.get(item.path[:-1])
        is_field_or_variant = item.kind == "" and parent in ("enum", "struct", "")
        if item.path not in paths and (is_field_or_variant or (parent == "trait" and item.kind != "impl")):
            yield item


def is_named(item: Item, changelog: str) -> bool:
    for paragraph in re.split(r"\n\s*\n|\n(?=- |\|)", changelog):
        code = " ".join(re.findall(r"`+([^`]+)`+", paragraph))
        if set(item.names[:2]) <= set(re.findall(r"\w+", code)):
            return True
    return False


def unannounced(old_list: str, new_list: str, changelog: str) -> list[str]:
    old, new = parse(old_list), parse(new_list)
    changes = [(item, "was") for item in removed_or_changed(old, new)]
    changes += [(item, "adds") for item in breaking_additions(old, new)]
    return sorted(
        f"`{'::'.join(item.names)}` {verb}: {item.signature}" for item, verb in changes if not is_named(item, changelog)
    )


def main(lists: Path) -> int:
    changelog = release.changelog()
    problems = []
    for crate in release.crates():
        if '(internal)"' in release.read(f"crates/{crate}/Cargo.toml"):
            continue
        old = release.read(f"checks/public-api/lists/{crate}.txt")
        new = lists / f"{crate}.txt"
        problems += [f"{crate}: {it}" for it in unannounced(old, new.read_text() if new.exists() else "", changelog)]

    if problems:
        print(*problems, sep="\n")
        print(
            "\nThese items have changed since the previous release. Restore them, or name them with their upgrade step "
            f"in CHANGELOG.md, under the version in Cargo.toml ({release.current_version()}), which must be a new one."
        )
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
