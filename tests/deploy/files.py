"""The files of a release are whole, and their binaries run."""

import json
import os
import sys
import zipfile
from pathlib import Path

import links
from harness import Process, sh
from release import SHIP, until

print(sh(f"cd {SHIP}; sha256sum -c SHA256SUMS"))
for file in sorted([*SHIP.glob("*.deb"), *SHIP.glob("*.oci.tar")]):
    print(f"{file.name}: {file.stat().st_size:,} bytes")

for arch in ["x86_64", *os.environ.get("RELEASE_ARCHS", "aarch64").split()]:
    name = {"x86_64": "amd64", "aarch64": "arm64"}[arch]
    sh(f"mkdir {name}; tar -xf {SHIP}/*-{name}.tar.gz -C {name} --strip-components=1")
    sh(f"dpkg-deb -x {SHIP}/bruit_*_{name}.deb deb-{name}; dpkg-deb -x {SHIP}/bruit-nsq_*.deb deb-{name}")
    assert not (broken := links.broken(Path(name)) + links.broken(Path(f"deb-{name}"))), broken
    sh(f"cd {name}/share; zsh -n zsh/*/_bruit; fish -n fish/*/bruit.fish; gzip -t man/man1/bruit.1.gz")
    crates = {crate["name"] for crate in json.loads(Path(name, "share/doc/bruit/sbom.cdx.json").read_text())["components"]}
    assert "rustls" in crates and "turmoil" not in crates, crates
    assert sys.argv[3].encode() not in Path(name, "bin/bruit").read_bytes(), "the binary names the toolchain's path"

    binary = Path(name, "bin/bruit").read_bytes()
    [wheel] = SHIP.glob(f"bruit_bin-*-py3-none-manylinux_2_17_{arch}.whl")
    with zipfile.ZipFile(wheel) as archive:
        packed = {Path(path).name: archive.read(path) for path in archive.namelist()}
    assert packed["bruit"] == binary and b"rustls" in packed["THIRD-PARTY-LICENSES"]
    sh(f"tar -xf {SHIP}/bruit-linux-{name.replace('amd', 'x')}-*.tgz -C {name}")
    sh(f"cd {name}; cmp package/bruit bin/bruit; grep -q rustls package/THIRD-PARTY-LICENSES")

    old = f"{sys.argv[3]}/build/{arch}-conda-linux-gnu/sysroot/lib64"
    gcc = next(Path(sys.argv[3]).glob(f"build/lib/gcc/{arch}-*/*"))
    emulator = "" if arch == "x86_64" else f"qemu-{arch}-static"
    bruit = f"{emulator} {old}/ld-2.17.so --library-path {old}:{gcc} {name}/bin/bruit"
    node = Process(f"{bruit} --data-path {name}/data".split(), name=name)
    until("the node is ready", lambda: sh(f"{bruit} health", check=False) == "ok")
    assert sh(f"{bruit} pub t hello >&2; {bruit} tail t --channel c -n 1") == "hello"
    node.terminate()
    assert node.wait() == 0
    print(f"{name} delivers a message with glibc 2.17:", sh(f"{bruit} --version"))

    layer = json.loads(sh(f"tar -xOf {SHIP}/*-{name}.oci.tar manifest.json"))[0]["Layers"][0]
    sh(f"mkdir {name}/image; tar -xOf {SHIP}/*-{name}.oci.tar {layer} | tar -xz -C {name}/image")
    assert not (broken := links.broken(Path(name, "image"))), broken
    if emulator:
        sh(f"cp $(command -v {emulator}) {name}/image/usr/bin")
    print(f"{name} runs in its image:", sh(f"chroot {name}/image {emulator} /usr/bin/bruit --version"))
    sbom = json.loads(Path(name, "image/usr/share/doc/bruit/sbom.cdx.json").read_text())
    assert {"rustls", "glibc", "libgcc", "ca-certificates"} <= {component["name"] for component in sbom["components"]}

sh("cp $(command -v qemu-x86_64-static) amd64/image/usr/bin")
print("the image runs on the first x86-64:", sh("chroot amd64/image /usr/bin/qemu-x86_64-static -cpu qemu64 /usr/bin/bruit --version"))
