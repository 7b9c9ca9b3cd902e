"""What `node/deploy/pack` makes, with small files in place of the binary and the toolchain. `files.py` tests a real release."""

import gzip
import io
import json
import re
import runpy
import subprocess
import sys
import tarfile
import tempfile
import unittest
from pathlib import Path

import links

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "node/deploy/pack"))

import crates
import image
from archive import Executable, gz, tar

PACK = runpy.run_path(str(ROOT / "node/deploy/pack/__main__.py"))
FILES = {"bin/bruit": Executable(b"\0GLIBC_2.17"), "share/doc/bruit/LICENSE-MIT": b"", "share/man/man1/bruit.1.gz": b""}


class Formats(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.dir = Path(folder.name)

    def write(self, path: str, content: bytes = b"") -> None:
        (self.dir / path).parent.mkdir(parents=True, exist_ok=True)
        (self.dir / path).write_bytes(content)

    def sh(self, script: str) -> str:
        return subprocess.check_output(["sh", "-ec", script], cwd=self.dir, text=True).strip()

    def test_the_package_has_what_debian_policy_requires(self) -> None:
        self.write("bruit.deb", next(PACK["debian"](FILES, "1.0", "arm64", "A queue."))[1])
        self.assertRegex(self.sh("dpkg-deb -f bruit.deb Maintainer"), r"^\w.* <\S+@\S+>$")
        self.assertIn("init-system-helpers (>= ", self.sh("dpkg-deb -f bruit.deb Depends"))
        self.sh("dpkg-deb -x bruit.deb root")
        changelog = gzip.decompress((self.dir / "root/usr/share/doc/bruit/changelog.gz").read_bytes()).decode()
        self.assertRegex(changelog, r"(?s)^bruit \(1.0\) .*\n -- .*>  \w{3}, \d\d \w{3} \d{4} [\d:]{8} \+0000\n$")

    def test_other_users_cannot_read_the_packages_settings(self) -> None:
        self.write("bruit.deb", next(PACK["debian"](FILES, "1.0", "arm64", "A queue."))[1])
        self.assertRegex(self.sh("dpkg-deb -c bruit.deb | grep etc/bruit/bruit.toml"), "^-rw-r----- ")

    def test_the_manuals_tar_command_keeps_links_and_modes(self) -> None:
        self.write("bruit-1-linux-amd64.tar.gz", gz(tar(FILES, "bruit-1/")))
        self.sh("mkdir -p local/bin local/man local/share; chmod 775 local/bin; ln -s ../man local/share/man")
        command = re.search("^tar .*", (ROOT / "node/manual/installing.md").read_text(), re.MULTILINE)[0]
        self.sh(command.replace("/usr/local", "local"))
        self.assertEqual(self.sh("ls local/man/man1; stat -c %a local/bin").split(), ["bruit.1.gz", "775"])

    def test_the_packages_link_to_nothing_that_they_lack(self) -> None:
        documents = PACK["documents"]({"name": "bruit", "version": "1", "license": "MIT"}, [])
        files = FILES | documents | PACK["service"]() | {"share/man/man1/bruit-sidecar.1.gz": b""}
        # The image has the documents alone.
        for name, content in {"tarball": tar(files), "image": tar(documents), "chart": PACK["chart"]("1.0")}.items():
            self.write("archive", content)
            self.sh(f"mkdir {name}; tar -xf archive -C {name}")
        for name, content in PACK["debian"](files, "1.0", "arm64", "A queue."):
            self.write(name, content)
            self.sh(f"dpkg-deb -x {name} debian")
        for name in ["tarball", "image", "chart", "debian"]:
            self.assertFalse(links.broken(self.dir / name), name)

    def test_links_to_missing_files_and_headings_and_out_of_the_package_are_found(self) -> None:
        self.write("outside.md")
        self.write("package/a.md", b"# It's `a`\n[a](#its-a) [b](a.md#b) ![c](c.png) [`d`](../outside.md) `e[0](f)`")
        self.assertEqual(links.broken(self.dir / "package"), ["a.md: a.md#b", "a.md: c.png", "a.md: ../outside.md"])

    def test_the_image_has_a_temporary_directory(self) -> None:
        for library in image.GLIBC:
            self.write("runtime/x86_64-conda-linux-gnu/sysroot/lib64/" + re.sub("[*?]", "2", library))
        self.write("runtime/ssl/cacert.pem")
        with tarfile.open(fileobj=io.BytesIO(tar(image.base(self.dir, "x86_64")))) as layer:
            self.assertEqual(layer.getmember("tmp").mode, 0o1777)

    def test_the_sbom_of_the_image_names_its_system_libraries(self) -> None:
        for place, name in [("runtime", "ca-certificates"), ("runtime", "sysroot_linux-64"), ("build", "gcc_impl_linux-64")]:
            record = {"name": name, "version": "2.28", "build": "0", "license": "some"}
            self.write(f"{place}/conda-meta/{name}-2.28-0.json", json.dumps(record).encode())
        sbom = crates.sbom({"name": "bruit", "version": "1", "license": "MIT"}, [], image.components(self.dir, "x86_64"))
        versions = {component["name"]: component["version"] for component in json.loads(sbom)["components"]}
        self.assertEqual(versions, dict.fromkeys(["ca-certificates", "glibc", "libgcc"], "2.28"))


unittest.main()
