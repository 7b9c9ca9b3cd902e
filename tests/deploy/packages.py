"""The wheels and npm packages, installed by the manual's commands in an empty environment, up to a passing test.

It packs BRUIT_BIN with the tools below LIBRARIES, and prints how long each language took. The installs from git are slow
and test HEAD, so they run only when asked for: `packages.py FromGit`.
"""

import json
import os
import platform
import re
import shutil
import sys
import tempfile
import time
import unittest
import zipfile
from pathlib import Path

import links
from harness import BRUIT, LIBRARIES, ROOT, Case, sh

VERSION = re.search(r'(?m)^version = "(.*)"', (ROOT / "Cargo.toml").read_text())[1]
CPU = {"x86_64": "x64", "aarch64": "arm64"}[platform.machine()]

PYTEST = """
import bruit

@bruit.worker("orders/billing", max_attempts=2)
def bill(message):
    message.json()["vat_id"]

def test_bad_order(bruit_node):
    bruit.Client().publish("orders", {})
    bruit_node.drain(bill)
    assert [letter.json() for letter in bruit_node.dead("orders/billing")] == [{}]
"""

VITEST = """
import { Client, worker } from 'bruit'
import { test } from 'bruit/vitest'

const bill = worker<{ vatId: string }>('orders/billing', { maxAttempts: 2 }, (message) => message.json().vatId.trim())

test('a bad order', async ({ bruitNode, expect }) => {
  await new Client().publish('orders', {})
  await bruitNode.drain(bill)
  expect((await bruitNode.dead('orders/billing')).map((letter) => letter.json())).toEqual([{}])
})
"""


def commands(text: str) -> str:
    """The first block of the manual that contains `text`."""
    blocks = re.findall(r"(?s)```sh\n(.*?)```", (ROOT / "node/manual/installing.md").read_text())
    return next(block for block in blocks if text in block).replace("https://git.example/bruit", f"file://{ROOT}")


class Project(Case):
    def passes(self, script: str) -> None:
        # What the test has put here comes first on the PATH.
        began = time.monotonic()
        output = self.call("bash", "-ec", script, PATH=f"{self.dir}:{os.environ['PATH']}", NODE_PATH="", PYTHONPATH="")
        self.assertIn("1 passed", output)
        print(f"{self.id()}: {time.monotonic() - began:.1f} s from the install to a passing test", file=sys.stderr)

    def pytest(self, install: str) -> None:
        (self.dir / "test_billing.py").write_text(PYTEST)
        self.passes(f"""
            python3 -m venv venv
            . venv/bin/activate
            export PIP_CONSTRAINT='{(ROOT / "node/client/python/requirements-dev.txt").as_uri()}'
            {install}
            pip install pytest
            deactivate
            venv/bin/pytest
        """)

    def vitest(self, install: str) -> None:
        pins = json.loads((ROOT / "node/client/typescript/package.json").read_text())["devDependencies"]
        manifest = {"type": "module", "devDependencies": {name: pins[name] for name in ["vite", "vitest"]}}
        (self.dir / "package.json").write_text(json.dumps(manifest))
        (self.dir / "billing.test.ts").write_text(VITEST)
        self.passes(f"{install}\nnode_modules/.bin/vitest run --testTimeout=120000")


class FromFiles(Project):
    @classmethod
    def setUpClass(cls) -> None:
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.ship = Path(folder.name, "ship")
        sh(f"cd {folder.name}; strip -o bruit '{BRUIT}'; '{ROOT}/node/deploy/packages/build' '{LIBRARIES}' ship bruit")

    def setUp(self) -> None:
        super().setUp()
        shutil.copytree(self.ship, self.dir, dirs_exist_ok=True)
        # Only the packages' binary may pass.
        (self.dir / "bruit").symlink_to(shutil.which("false"))

    def test_names_have_the_version_and_the_platform(self) -> None:
        # pip knows no older manylinux tag for arm64 than 2.17.
        glibc = max(17, *map(int, re.findall(r"GLIBC_2\.(\d+)", sh(f"objdump -p '{BRUIT}'"))))
        self.assertEqual({file.name for file in self.ship.iterdir()}, {
            f"bruit-{VERSION}-py3-none-any.whl",
            f"bruit_bin-{VERSION}-py3-none-manylinux_2_{glibc}_{platform.machine()}.whl",
            f"bruit-{VERSION}.tgz",
            f"bruit-linux-{CPU}-{VERSION}.tgz",
        })

    def test_the_packages_link_to_nothing_that_they_lack(self) -> None:
        for file in self.ship.iterdir():
            with self.subTest(file.name):
                root = self.dir / "unpacked" / file.name
                shutil.unpack_archive(file, root, "zip" if file.suffix == ".whl" else "gztar")
                self.assertFalse(links.broken(root))

    def test_the_client_asks_no_index_for_the_binary(self) -> None:
        wheel = self.ship / f"bruit-{VERSION}-py3-none-any.whl"
        metadata = zipfile.Path(wheel, f"bruit-{VERSION}.dist-info/METADATA").read_text()
        self.assertIn("Provides-Extra: node", metadata)
        self.assertNotIn("Requires-Dist: bruit", metadata)

    def test_the_client_installs_beside_any_vitest_and_brings_none(self) -> None:
        (self.dir / "vitest").mkdir()
        (self.dir / "vitest/package.json").write_text(json.dumps({"name": "vitest", "version": "2.1.9"}))
        (self.dir / "package.json").write_text(json.dumps({"devDependencies": {"vitest": "file:vitest"}}))
        self.call("npm", "install", "--offline", "--no-audit", "--omit=dev", f"./bruit-{VERSION}.tgz")
        self.assertFalse((self.dir / "node_modules/vitest").exists())

    def test_python(self) -> None:
        self.pytest(commands("bruit_bin"))

    def test_typescript(self) -> None:
        self.vitest(commands("bruit-linux-"))
        self.assertTrue((self.dir / "node_modules/bruit/dist/index.d.ts").exists())
        self.assertFalse((self.dir / "node_modules/@opentelemetry").exists())


class FromGit(Project):
    def setUp(self) -> None:
        super().setUp()
        self.link("bruit")

    def test_python(self) -> None:
        self.pytest(commands("git+"))

    def test_typescript(self) -> None:
        self.vitest(commands("git clone"))


if __name__ == "__main__":
    unittest.main(defaultTest="FromFiles")
