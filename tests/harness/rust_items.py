"""Checks that the Rust items which releases have offered can still be reached by the same paths.

Usage: rust_items.py check|record FOLDER, where FOLDER has rustdoc's JSON of all crates. `record` adds its items to the list.

It compares paths, fields, variants, methods and their numbers of parameters, but no types. cargo-semver-checks and cargo-public-api
read one crate at a time, so to them an item is gone that has moved to another crate and is re-exported.

A type that users can build or match in full has the member `exhaustive=N`, which counts its fields and variants. It must not grow.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

LIST = Path(__file__).parent.parent / "releases" / "rust-items.txt"
HEADER = "# The public Rust items of the releases since 0.3.0, each with its members. Written by tests/harness/rust_items.py.\n"
# These only test bruit.
TESTING = {"bruit_model", "bruit_sim", "bruit_swarm", "bruit_sweep", "bruit_tests", "bruit_wide"}

Json = dict[str, Any]
Items = dict[str, set[str]]


@dataclass(frozen=True)
class Item:
    crate: Json
    name: str
    kind: str
    inner: Any
    is_public: bool
    may_grow: bool


class Workspace:
    def __init__(self, folder: Path) -> None:
        self.crates: dict[str, Json] = {path.stem: json.loads(path.read_text()) for path in folder.glob("bruit*.json")}
        self.definitions = {
            (summary["kind"], *summary["path"]): (crate, key)
            for crate in self.crates.values()
            for key, summary in crate["paths"].items()
            if summary["crate_id"] == 0
        }

    def find(self, crate: Json, keys: list[Any]) -> Iterator[Item]:
        """Look items up in the crates that define them. Those of other projects are left out."""
        for key in map(str, keys):
            home = crate
            if key not in crate["index"] and (summary := crate["paths"].get(key)):
                home, key = self.definitions.get((summary["kind"], *summary["path"]), (crate, key))
            if item := home["index"].get(key):
                [(kind, inner)] = item["inner"].items()
                is_public = item["visibility"] in ("public", "default")
                yield Item(home, item["name"], kind, inner, is_public, "non_exhaustive" in item["attrs"])

    def public(self, parent: Item, keys: list[Any]) -> list[Item]:
        return [item for item in self.find(parent.crate, keys) if item.is_public]

    def size(self, item: Item) -> int | None:
        """How many fields and variants a program may have to name. None if it cannot name all."""
        if item.may_grow or item.kind == "trait":
            return None
        if item.kind == "enum":
            return sum(1 + (self.size(variant) or 0) for variant in self.find(item.crate, item.inner["variants"]))
        return len(fields(item)) if len(self.public(item, fields(item))) == len(fields(item)) else None

    def members(self, item: Item) -> set[str]:
        if item.kind == "type_alias":
            aliased = self.find(item.crate, [item.inner["type"].get("resolved_path", {}).get("id")])
            return {member for it in aliased for member in self.members(it)}
        if item.kind not in ("struct", "enum", "trait"):
            return set()

        keys = item.inner.get("variants", []) + item.inner.get("items", []) + fields(item)
        for block in self.find(item.crate, item.inner.get("impls", [])):
            keys += [] if block.inner["trait"] else block.inner["items"]
        names = {member.name + parameters(member) for member in self.public(item, keys)}
        return names if (size := self.size(item)) is None else names | {f"exhaustive={size}"}

    def walk(self, path: str, item: Item) -> Iterator[tuple[str, set[str]]]:
        yield path + parameters(item), self.members(item)
        for child in self.public(item, item.inner["items"]) if item.kind == "module" else []:
            if child.kind == "use":
                name = path if child.inner["is_glob"] else f"{path}::{child.inner['name']}"
                for target in self.find(child.crate, [child.inner["id"]]):
                    yield from self.walk(name, target)
            elif child.name:
                yield from self.walk(f"{path}::{child.name}", child)

    def add_to(self, items: Items) -> Items:
        for name in self.crates.keys() - TESTING:
            [root] = self.find(self.crates[name], [self.crates[name]["root"]])
            for path, members in self.walk(name, root):
                items.setdefault(path, set()).update(members)
        return items


def fields(item: Item) -> list[Any]:
    if not isinstance(shape := item.inner.get("kind"), dict):
        return []
    [(kind, inner)] = shape.items()
    return list(inner if kind == "tuple" else inner["fields"])


def parameters(item: Item) -> str:
    return f"({len(item.inner['sig']['inputs'])})" if item.kind == "function" else ""


def main(command: str, folder: str) -> int:
    lines = [line.split() for line in LIST.read_text().splitlines() if not line.startswith("#")]
    released = {path: set(members) for path, *members in lines}
    workspace = Workspace(Path(folder))
    if command == "record":
        both = workspace.add_to(released)
        LIST.write_text(HEADER + "".join(" ".join([path, *sorted(both[path])]) + "\n" for path in sorted(both)))
        return 0

    present = workspace.add_to({})
    gone = [path for path in released if path not in present]
    gone += [f"{path}::{it}" for path in released.keys() & present.keys() for it in released[path] - present[path]]
    for path in sorted(gone):
        advice = "add no field or variant to it" if "exhaustive=" in path else "keep it, or re-export it there"
        print(f"{path} was released: {advice}")
    print(f"{len(gone)} of {sum(1 + len(members) for members in released.values())} released Rust items are gone")
    return 1 if gone else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
