"""Finds the links in an unpacked package that lead to something it lacks."""

import gzip
import re
from collections.abc import Iterator
from pathlib import Path


def prose(page: Path) -> str:
    return re.sub(r"(?ms)^ *```.*?^ *```", "", page.read_text())


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"(?m)^#+ (.*)", prose(page))
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def targets(file: Path) -> Iterator[str]:
    """What a file refers to, as paths from its folder. URLs are left out."""
    if file.is_symlink():
        yield str(file.readlink())
    # A wheel's README is in its METADATA.
    elif file.suffix == ".md" or file.name == "METADATA":
        text = re.sub(r"`[^`\n]*`", "", prose(file))
        links = re.findall(r"(?m)(?:\]\(|^\[[^]^]+\]: +)([^)\s]+)", text)
        yield from (link for link in links if not re.match(r"[a-z]+:", link))
    elif file.suffix == ".service":
        yield from (f"../../../share/man/man1/{name}.1.gz" for name in re.findall(r"man:(\S+)\(1\)", file.read_text()))
    elif file.name.endswith(".1.gz"):
        text = gzip.decompress(file.read_bytes()).decode().replace("\\-", "-")
        yield from (f"{name}.1.gz" for name in re.findall(r"(bruit[\w-]*)\(1\)", text))


def broken(root: Path) -> list[str]:
    found = []
    for file in sorted(root.rglob("*")):
        for link in targets(file):
            path, _, anchor = link.partition("#")
            target = (file.parent / path if path else file).resolve()
            is_packed = target.is_relative_to(root.resolve()) and target.exists()
            if not is_packed or (anchor and anchor not in anchors(target)):
                found.append(f"{file.relative_to(root)}: {link}")
    return found
