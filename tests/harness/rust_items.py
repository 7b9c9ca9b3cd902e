"""Checks that programs written against the released Rust items still compile, and that new items of inner crates are marked.

Usage: python3 -m tests.harness.rust_items check|record FOLDER, where FOLDER has rustdoc's JSON of all crates.
`record` checks, and then adds what is new in the public crates to the list. tests/releases/rust-items.md has the rules.

cargo-semver-checks cannot do this alone: it compares no types, and does not follow a re-export into another crate.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from pathlib import Path

from .rust_api.facts import DEMAND, SAME_AS, Entry, Key, describe, mentions
from .rust_api.workspace import PUBLIC, Workspace

LIST = Path(__file__).parent.parent / "releases" / "rust-items.txt"
HEADER = "# The Rust items of the releases since 0.3.0. Written by tests/harness/rust_items.py, and explained in rust-items.md.\n"

Released = dict[Key, set[str]]
Present = dict[Key, Entry]


def parse(text: str) -> Released:
    released, key = {}, Key("")
    for line in text.splitlines():
        if not line.startswith("#"):
            name, *facts = line.split(" | ")
            key = Key(key.path, name.strip()) if name.startswith(" ") else Key(name)
            released[key] = set(facts)
    return released


def show(released: Released) -> str:
    lines = (" | ".join([f"  {key.member}" if key.member else key.path, *sorted(released[key])]) for key in sorted(released))
    return HEADER + "".join(f"{line}\n" for line in lines)


def read(folder: Path, released: Released) -> Present:
    names = {key.path for key, facts in released.items() if not any(it.startswith(SAME_AS) for it in facts)}
    return describe(Workspace(folder, names))


def breaks(released: Released, present: Present) -> Iterator[str]:
    for key, facts in released.items():
        if not (entry := present.get(key)):
            if not key.member or Key(key.path) in present:
                yield f"{key} was released and is gone: keep it, or re-export it there"
            continue

        gained = sorted(entry.facts - facts)
        for fact in sorted(it for it in facts - entry.facts if not it.startswith(DEMAND)):
            if fact.startswith(("exhaustive", "unit")):
                advice = "keep its fields and variants as they were. New settings of a node go into bruit_node::Options"
                yield f"{key} ({entry.place}) was released so that programs can build or match it in full: {advice}"
            else:
                instead = f", and now has `{' | '.join(gained)}`" if gained else ""
                yield f"{key} ({entry.place}) was released with `{fact}`{instead}: keep what was released"
        for fact in gained:
            if fact.startswith(DEMAND):
                yield f"{key} ({entry.place}) now {fact}: ask no more of programs than the release did"


def additions(released: Released, present: Present) -> Present:
    """What is neither released nor marked. A crate's root alone offers nothing."""
    return {key: entry for key, entry in present.items() if key not in released and not entry.is_marked and "::" in key.path}


def internal_types(fact: str, released: Released, present: Present) -> list[Key]:
    return [key for key in mentions(fact) if key not in released and not present[key].is_public]


def unmarked(released: Released, present: Present) -> Iterator[str]:
    added = additions(released, present)
    for key, entry in added.items():
        if entry.is_public:
            # Without the internal type, a program has no use for an `impl` that names it.
            for it in {it for fact in entry.facts if not is_impl(fact) for it in internal_types(fact, released, present)}:
                yield f"{key} ({entry.place}) exposes the internal {it}: mark it #[doc(hidden)], or export that from a public crate"
        elif Key(key.path if key.member else key.path.rpartition("::")[0]) not in added:
            yield f"{key} ({entry.place}) is new in an inner crate: put #[doc(hidden)] on it or on its `pub use`, or make it pub(crate)"


def is_impl(fact: str) -> bool:
    return fact.startswith("impl ")


def problems(released: Released, present: Present) -> list[str]:
    return sorted([*breaks(released, present), *unmarked(released, present)])


def record(released: Released, present: Present) -> Released:
    """Add what the public crates offer, and bring the types that they expose up to date."""
    recorded = dict(released)
    seen: set[str] = set()
    paths = {key.path for key in present if key.path.split("::")[0] in PUBLIC}
    while paths:
        seen |= paths
        keys = [key for key, entry in present.items() if key.path in paths and not entry.is_marked]
        for key in keys:
            facts = present[key].facts - (present[key].marked_facts - released.get(key, set()))
            recorded[key] = {it for it in facts if not internal_types(it, released, present)}
        paths = {it.path for key in keys for fact in recorded[key] for it in mentions(fact)} - seen
    return recorded


def main(arguments: list[str], listed: Path = LIST) -> int:
    if len(arguments) != 2 or arguments[0] not in ("check", "record"):
        print(__doc__, file=sys.stderr)
        return 2

    released = parse(listed.read_text())
    present = read(Path(arguments[1]), released)
    found = problems(released, present)
    print(*found, f"{len(found)} problems beside {len(released)} released Rust items", sep="\n")
    if found:
        return 1

    recorded = record(released, present)
    for key in sorted(recorded.keys() - released.keys()):
        print(f"public from the next release on: {key}")
    if arguments[0] == "record":
        listed.write_text(show(recorded))
    return 0


if __name__ == "__main__":
    # Looking for cycles in all that JSON would take most of the time.
    gc.disable()
    sys.exit(main(sys.argv[1:]))
