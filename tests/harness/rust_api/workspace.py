"""Reads rustdoc's JSON of all crates, and finds every path by which a program can name an item."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

PUBLIC = {"bruit_client", "bruit_node", "bruit_simulate", "bruit_turmoil"}
# These only test bruit.
TESTING = {"bruit_model", "bruit_sim", "bruit_swarm", "bruit_sweep", "bruit_tests", "bruit_wide"}

Json = dict[str, Any]


def tagged(value: Json | str) -> tuple[str, Any]:
    """The variant of an enum in rustdoc's JSON, and its content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


class Item:
    def __init__(self, crate: str, item: Json) -> None:
        self.crate = crate
        self.name: str = item["name"]
        self.kind, self.inner = tagged(item["inner"])
        self.is_pub: bool = item["visibility"] in ("public", "default")
        self.is_marked = {"other": "#[doc(hidden)]"} in item["attrs"]
        self.may_grow = "non_exhaustive" in item["attrs"]
        self.place = f"{item['span']['filename']}:{item['span']['begin'][0]}" if item["span"] else crate


@dataclass(frozen=True)
class Export:
    """A path to an item. It is marked as internal if any step on the way is."""

    path: str
    is_marked: bool

    @property
    def crate(self) -> str:
        return self.path.split("::")[0]

    @property
    def is_public(self) -> bool:
        return self.crate in PUBLIC and not self.is_marked


class Workspace:
    def __init__(self, folder: Path, released_names: set[str]) -> None:
        self.released_names = released_names
        self.summaries: dict[str, Json] = {}
        self.items: dict[tuple[str, str], Item] = {}
        roots = [self.load(path) for path in sorted(folder.glob("bruit_*.json")) if path.stem not in TESTING]
        self.definitions = {
            (summary["kind"], *summary["path"]): item
            for (name, key), item in self.items.items()
            if (summary := self.summaries[name].get(key))
        }

        self.exports: dict[Item, list[Export]] = {}
        for root in roots:
            self.export(root, root.crate, False)

    def load(self, path: Path) -> Item:
        """Read a crate, and return its root."""
        name, crate = path.stem, json.loads(path.read_text())
        self.summaries[name] = crate["paths"]
        for key, item in crate["index"].items():
            # rustdoc repeats each blanket `impl` for each type.
            if item["crate_id"] == 0 and not item["inner"].get("impl", {}).get("blanket_impl"):
                self.items[name, key] = Item(name, item)
        return self.items[name, str(crate["root"])]

    def find(self, crate: str, key: Any) -> Item | None:
        """Look an item up in the crate that defines it. None if it is of another project."""
        if item := self.items.get((crate, str(key))):
            return item
        summary = self.summaries[crate].get(str(key))
        return self.definitions.get((summary["kind"], *summary["path"])) if summary else None

    def children(self, parent: Item, keys: Iterable[Any]) -> Iterator[Item]:
        return (item for key in keys if (item := self.find(parent.crate, key)))

    def name(self, item: Item) -> str | None:
        """The one path that stands for an item. It stays the released one, so that an item can move and get more paths."""

        def rank(it: Export) -> tuple[bool, bool, bool, int, str]:
            return it.path not in self.released_names, not it.is_public, it.crate != item.crate, it.path.count("::"), it.path

        return min(self.exports[item], key=rank).path if item in self.exports else None

    def export(self, item: Item, path: str, is_marked: bool) -> None:
        is_marked |= item.is_marked
        if target := self.target(item):
            self.export(target, path, is_marked)
            return

        self.exports.setdefault(item, []).append(Export(path, is_marked))
        if item.kind == "module":
            self.export_contents(item, path, is_marked)

    def export_contents(self, parent: Item, path: str, is_marked: bool) -> None:
        for child in self.children(parent, parent.inner["variants" if parent.kind == "enum" else "items"]):
            if not child.is_pub or child.kind == "impl":
                continue
            if child.kind != "use":
                self.export(child, f"{path}::{child.name}", is_marked)
            elif child.inner["is_glob"] and (source := self.target(child)):
                self.export_contents(source, path, is_marked or child.is_marked)
            else:
                self.export(child, f"{path}::{child.inner['name']}", is_marked)

    def target(self, item: Item) -> Item | None:
        """The item of the workspace for which this is only another name."""
        if item.kind == "use":
            return self.find(item.crate, item.inner["id"])
        if item.kind == "type_alias" and (path := item.inner["type"].get("resolved_path")) and not path["args"]:
            return self.find(item.crate, path["id"])
        return None
