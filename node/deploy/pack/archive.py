"""Archives whose bytes depend on their content alone."""

import gzip
import io
import os
import tarfile
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

EPOCH = int(os.environ.get("SOURCE_DATE_EPOCH", 0))


class Executable(bytes):
    """The content of a program."""


class Private(bytes):
    """The content of a file that only its owner and its group may read."""


class Link(str):
    """The target of a symbolic link."""


@dataclass
class Directory:
    owner: int = 0
    mode: int = 0o755


def below(prefix, files):
    return {f"{prefix}/{path}": content for path, content in files.items()}


def read_tree(root: Path) -> dict[str, bytes]:
    return {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if path.is_file()}


def gz(content):
    output = io.BytesIO()
    with gzip.GzipFile(fileobj=output, mode="wb", mtime=0) as file:
        file.write(content)
    return output.getvalue()


def tar(files, prefix=""):
    """Pack a dictionary from paths to contents, with the directories that they need."""
    parents = {str(parent): Directory() for path in files for parent in PurePosixPath(path).parents if parent.name}
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w", format=tarfile.GNU_FORMAT) as archive:
        for path, content in sorted((parents | files).items()):
            entry = tarfile.TarInfo(prefix + path)
            entry.mtime = EPOCH
            if isinstance(content, Directory):
                entry.type, entry.mode = tarfile.DIRTYPE, content.mode
                entry.uid = entry.gid = content.owner
            elif isinstance(content, Link):
                entry.type, entry.mode, entry.linkname = tarfile.SYMTYPE, 0o777, content
            else:
                entry.size = len(content)
                entry.mode = 0o755 if isinstance(content, Executable) else 0o640 if isinstance(content, Private) else 0o644
            archive.addfile(entry, io.BytesIO(content) if entry.isfile() else None)
    return output.getvalue()
