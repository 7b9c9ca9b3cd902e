"""Runs rustdoc and the check on a public crate and an inner one, which have a module for each of the examples.

Usage: python3 -m unittest tests.harness.rust_api.tests
"""

from __future__ import annotations

import io
import re
import subprocess
import tempfile
import unittest
from contextlib import redirect_stdout
from pathlib import Path

from .. import rust_items
from .examples import ACROSS_CRATES, ADDITIONS, BREAKS, HARMLESS
from .facts import Key

RUSTDOC = Path(__file__).parent.parent / "rustdoc-json"
INNER, PUBLIC = CRATES = "bruit_inner", "bruit_node"
PRELUDES = {
    INNER: "use std::pin::Pin; pub type BoxFut<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;",
    PUBLIC: "use std::pin::Pin; use bruit_inner::BoxFut;",
}


def source(crate: str, is_released: bool) -> str:
    modules = {name: code for name, (code, _) in BREAKS.items()} | HARMLESS | ADDITIONS
    for name, (inner, public, _) in ACROSS_CRATES.items():
        modules[name] = inner if crate == INNER else f"use {INNER}::{name} as inner; {public}"
    text = PRELUDES[crate] + "".join(f"\npub mod {name} {{ use super::*; {code} }}" for name, code in modules.items())
    return re.sub(r"\[\[(.*?)=>(.*?)]]", r"\1" if is_released else r"\2", text)


def document(folder: Path, is_released: bool) -> Path:
    folder.mkdir()
    for crate in CRATES:
        (folder / f"{crate}.rs").write_text(source(crate, is_released))
        arguments = [f"{crate}.rs", "--edition=2024", "--crate-type=lib", "--cap-lints=allow", "--out-dir=."]
        if crate == INNER:
            subprocess.run(["rustc", *arguments, "--emit=metadata"], cwd=folder, check=True)
        else:
            arguments.append(f"--extern={INNER}=lib{INNER}.rmeta")
        subprocess.run([RUSTDOC, *arguments, "--document-private-items"], cwd=folder, check=True)
    return folder


class Check(unittest.TestCase):
    maxDiff = None
    folder: Path
    released: rust_items.Released
    recorded: rust_items.Released
    problems: list[str]

    @classmethod
    def setUpClass(cls) -> None:
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.folder = Path(folder.name)
        before = rust_items.read(document(cls.folder / "before", True), {})
        cls.released = rust_items.parse(rust_items.show({key: entry.facts for key, entry in before.items()}))
        after = rust_items.read(document(cls.folder / "after", False), cls.released)
        cls.problems = rust_items.problems(cls.released, after)
        cls.recorded = rust_items.record(cls.released, after)

    def expect(self, words: str, name: str, *crates: str) -> None:
        said = "\n".join(it for it in self.problems for crate in crates if it.startswith(f"{crate}::{name}::"))
        with self.subTest(name, crates=crates):
            (self.assertIn if words else self.assertEqual)(words, said)

    def run_command(self, command: str, state: str, listed: rust_items.Released) -> tuple[int, rust_items.Released]:
        path = self.folder / "list"
        path.write_text(rust_items.show(listed))
        with redirect_stdout(io.StringIO()):
            return rust_items.main([command, str(self.folder / state)], path), rust_items.parse(path.read_text())

    def test_each_break_fails(self) -> None:
        for name, (_, words) in BREAKS.items():
            for crate in CRATES:
                self.expect(words, name, crate)

    def test_each_harmless_change_passes(self) -> None:
        for name in HARMLESS:
            self.expect("", name, *CRATES)

    def test_only_a_public_crate_may_add_without_a_mark(self) -> None:
        for name in ADDITIONS:
            self.expect("", name, PUBLIC)
            self.expect("put #[doc(hidden)] on it", name, INNER)

    def test_types_are_followed_into_other_crates(self) -> None:
        for name, (_, _, words) in ACROSS_CRATES.items():
            self.expect(words, name, *CRATES)

    def test_what_the_public_crates_offer_and_expose_is_recorded(self) -> None:
        self.assertEqual(self.recorded[Key(f"{PUBLIC}::options::A", ".a")], {"u8"})
        self.assertIn("impl Clone", self.recorded[Key(f"{INNER}::exposed_gains::B")])
        self.assertLessEqual(self.released.keys(), self.recorded.keys())

    def test_nothing_internal_is_recorded(self) -> None:
        self.assertNotIn("internal", rust_items.show(self.recorded).lower())
        self.assertEqual([key for key in self.recorded.keys() - self.released.keys() if key.path.startswith(INNER)], [])
        self.assertNotIn("impl Default", self.recorded[Key(f"{PUBLIC}::marked_impl::A")])
        self.assertNotIn("impl Clone", self.recorded[Key(f"{INNER}::more_traits::A")])

    def test_only_record_writes_and_only_if_the_check_passes(self) -> None:
        fewer = {key: facts for key, facts in self.released.items() if key != Key(f"{PUBLIC}::boxed::f()")}
        self.assertEqual(self.run_command("check", "before", fewer), (0, fewer))
        self.assertEqual(self.run_command("record", "before", fewer), (0, self.released))
        self.assertEqual(self.run_command("record", "after", fewer), (1, fewer))
        self.assertEqual(self.run_command("check", "nowhere", fewer), (1, fewer))
