"""Where the binary and the client libraries are, and which variables programs get."""

import os
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).absolute()
# Absolute, because programs run in scratch folders.
BRUIT = os.path.abspath(os.environ.get("BRUIT_BIN", TARGET / "release/bruit"))
LIBRARIES = Path(os.environ.get("LIBRARIES", TARGET / "clients")).absolute()
# A node would take the tests' variables for settings, and nothing here goes through a proxy.
ENV = {name: value for name, value in os.environ.items() if not re.match("BRUIT_|.*_proxy$", name, re.I)}
