"""Tiny packages for tests, with the file names that build.py gives. Their only file, /usr/bin/flowstone, says which package it is from."""

import subprocess
import tempfile
from pathlib import Path

from build import ARCHITECTURES, EXECUTABLE, Tree

SPEC = """\
Name: {name}
Version: {version}
Release: 1
Summary: A stand-in
License: Apache-2.0
%description
A stand-in.
%install
cp -a {root}/usr %{{buildroot}}
%files
/usr/bin/flowstone
"""


def packages(out: Path, name: str, version: str, machine: str) -> None:
    """Writes a deb and an rpm. The deb is not compressed, so a test can change its file and leave it valid."""
    out.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as work:
        tree, spec, architecture = Tree(Path(work, "root")), Path(work, "spec"), ARCHITECTURES[machine]
        tree.add("usr/bin/flowstone", f"stand-in of {name} {version} {machine}", EXECUTABLE)
        tree.add("DEBIAN/control", f"Package: {name}\nVersion: {version}-1\nArchitecture: {architecture}\nMaintainer: Zoë\nDescription: A stand-in\n")
        tree.date(0)
        subprocess.run(["dpkg-deb", "--root-owner-group", "-Znone", "--build", tree.root, out / f"{name}_{version}-1_{architecture}.deb"], check=True)
        spec.write_text(SPEC.format(name=name, version=version, root=tree.root))
        macros = [f"_topdir {work}", f"_dbpath {work}/db", f"_rpmdir {out}", "_build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm"]
        subprocess.run(["rpmbuild", "--quiet", "-bb", f"--target={machine}", *(f"--define={macro}" for macro in macros), spec], check=True)
