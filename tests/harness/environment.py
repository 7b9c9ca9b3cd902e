"""Where the binary and the client libraries are, and which variables programs get."""

import os
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).absolute()
# Absolute, because programs run in scratch folders.
# The packaged profile, unless only that of `cargo install` has been built.
PROFILE = "release" if (TARGET / "release/bruit").exists() and not (TARGET / "dist/bruit").exists() else "dist"
BRUIT = os.path.abspath(os.environ.get("BRUIT_BIN", TARGET / PROFILE / "bruit"))
LIBRARIES = Path(os.environ.get("LIBRARIES", TARGET / "clients")).absolute()
# A node would take the tests' variables for settings, and nothing here goes through a proxy.
ENV = {name: value for name, value in os.environ.items() if not re.match("BRUIT_|.*_proxy$", name, re.I)}
