"""Packages the binary of one architecture. Called by .ci/release with: ARCH STAGE TOOLS OUTPUT"""

import os
import re
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path

import crates
import deb
import image
import manual
from archive import Executable, Link, Private, below, gz, read_tree, tar

DEPLOY = Path(__file__).resolve().parents[1]
ROOT = DEPLOY.parents[1]
NSQ = "nsqd nsqlookupd nsqadmin nsq_stat nsq_tail nsq_to_file nsq_to_http nsq_to_nsq to_nsq".split()
LINKS = {f"usr/bin/{name}": Link("bruit") for name in NSQ}


def read(path):
    return (DEPLOY / path).read_bytes()


def generated(bruit, stage):
    """Man pages and completions, by a binary that runs on this machine."""
    def generate(*what):
        return subprocess.check_output([bruit, "generate", *what])

    generate("man", stage / "man")
    return {
        **{f"share/man/man1/{name}.gz": gz(page) for name, page in read_tree(stage / "man").items()},
        "share/bash-completion/completions/bruit": generate("completions", "bash"),
        "share/fish/vendor_completions.d/bruit.fish": generate("completions", "fish"),
        "share/zsh/site-functions/_bruit": generate("completions", "zsh"),
    }


def service():
    return {
        "lib/systemd/system/bruit.service": read("systemd/bruit.service"),
        "lib/systemd/system/bruit-sidecar.service": read("systemd/bruit-sidecar.service"),
        "lib/sysusers.d/bruit.conf": read("systemd/sysusers.conf"),
        "lib/tmpfiles.d/bruit.conf": read("systemd/tmpfiles.conf"),
        "share/bruit/bruit.toml": read("systemd/bruit.toml"),
        "share/bruit/compose.yaml": read("compose.yaml"),
        **below("share/bruit", read_tree(DEPLOY / "chart/monitoring")),
    }


def documents(bruit, dependencies):
    return below("share/doc/bruit", {
        **{name: (ROOT / name).read_bytes() for name in ["LICENSE-APACHE", "LICENSE-MIT"]},
        **manual.files(),
        "THIRD-PARTY-LICENSES": crates.licences(dependencies),
        "sbom.cdx.json": crates.sbom(bruit, dependencies),
    })


def debian(files, version, architecture, description):
    glibc = max(map(int, re.findall(rb"\0GLIBC_2\.(\d+)", files["bin/bruit"])))
    files = {path.replace("zsh/site-functions", "zsh/vendor-completions"): content for path, content in files.items()}
    files = below("usr", files) | {
        "etc/bruit/bruit.toml": Private(read("systemd/bruit.toml")),
        "usr/share/doc/bruit/copyright": files["share/doc/bruit/LICENSE-MIT"],
        "usr/share/doc/bruit/changelog.gz": deb.changelog(version),
    }
    yield f"bruit_{version}_{architecture}.deb", deb.package({
        "Package": "bruit",
        "Version": version,
        "Architecture": architecture,
        "Depends": f"libc6 (>= 2.{glibc}), libgcc-s1 | libgcc1, init-system-helpers (>= 1.52), "
                   "systemd | systemd-sysusers, systemd | systemd-tmpfiles",
        "Description": "message queue mesh that finds itself by gossip\n " + "\n ".join(textwrap.wrap(description)),
    }, files, {name: Executable(script) for name, script in read_tree(DEPLOY / "debian").items()})
    yield f"bruit-nsq_{version}_all.deb", deb.package({
        "Package": "bruit-nsq",
        "Version": version,
        "Architecture": "all",
        "Depends": f"bruit (>= {version})",
        "Conflicts": "nsq",
        "Description": "bruit under the names of NSQ's programs\n Links named nsqd, nsqlookupd, nsqadmin, nsq_tail and so on.",
    }, LINKS | {"usr/share/doc/bruit-nsq": Link("bruit")}, {})


def chart(version):
    files = read_tree(DEPLOY / "chart")
    files["Chart.yaml"] = files["Chart.yaml"].replace(b"0.0.0", version.encode())
    return gz(tar(below("bruit", files)))


def main(arch, stage, tools, output):
    bruit, dependencies = crates.of_binary(f"{arch}-unknown-linux-gnu")
    version, architecture = bruit["version"], {"x86_64": "amd64", "aarch64": "arm64"}[arch]
    name = f"bruit-{version}-linux-{architecture}"
    essentials = {"bin/bruit": Executable((stage / "bruit").read_bytes())} | documents(bruit, dependencies)
    files = essentials | service() | generated(output / "bruit", stage)
    made = {f"{name}.tar.gz": gz(tar(below(name, files))), f"bruit-chart-{version}.tgz": chart(version)}
    # To dpkg, only a tilde marks a pre-release.
    made.update(debian(files, version.replace("-", "~"), architecture, bruit["description"]))
    if (tools / "runtime").exists():
        labels = {"title": "bruit", "version": version, "revision": os.environ.get("BRUIT_COMMIT", "")}
        labels["description"] = bruit["description"]
        # NSQ's image has its programs at the root, too.
        rootfs = image.base(tools, arch) | below("usr", essentials) | LINKS | {name: Link("usr/bin/bruit") for name in NSQ}
        rootfs["usr/share/doc/bruit/sbom.cdx.json"] = crates.sbom(bruit, dependencies, image.components(tools, arch))
        made[f"{name}.oci.tar"] = image.layout(rootfs, architecture, version, labels)
    for file, content in made.items():
        (output / file).write_bytes(content)
    # For the wheel and the npm package.
    (stage / "THIRD-PARTY-LICENSES").write_bytes(essentials["share/doc/bruit/THIRD-PARTY-LICENSES"])
    shutil.copyfile(stage / "bruit.debug", output / f"{name}.debug")


if __name__ == "__main__":
    main(sys.argv[1], *map(Path, sys.argv[2:]))
