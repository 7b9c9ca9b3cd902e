"""The changelog and the manual that it links to, as packages have them."""

import subprocess
from pathlib import Path

from archive import read_tree

ROOT = Path(__file__).resolve().parents[3]
MANUAL = ROOT / "node/manual"


def sources() -> dict[str, bytes]:
    if not (ROOT / ".git").exists():
        return read_tree(MANUAL)
    # The tutorial leaves data directories and virtual environments among the examples.
    names = subprocess.check_output(["git", "ls-files", "-z"], cwd=MANUAL, text=True).split("\0")[:-1]
    return {name: (MANUAL / name).read_bytes() for name in names}


def files() -> dict[str, bytes]:
    found = sources()
    pages = b"".join(text for name, text in found.items() if name.endswith(".md"))

    def is_needed(name: str) -> bool:
        return f"]({name})".encode() in pages if name.endswith(".png") else not name.endswith(".gitignore")

    def relinked(content: bytes) -> bytes:
        return content.replace(b"](../../CHANGELOG.md", b"](../CHANGELOG.md")

    return {
        "CHANGELOG.md": (ROOT / "CHANGELOG.md").read_bytes().replace(b"](node/manual/", b"](manual/"),
        **{f"manual/{name}": relinked(content) for name, content in found.items() if is_needed(name)},
    }
