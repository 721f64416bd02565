"""The list of components of a package or an image, in CycloneDX 1.6. Scanners for vulnerabilities read it."""

import json
import re
import tomllib
from pathlib import Path
from typing import Any
from urllib.parse import quote

import notices
from profile_guided import compiler_fact

Component = dict[str, Any]


def library(kind: str, name: str, version: str, licence: str | None = None, qualifiers: str = "") -> Component:
    """`kind` is the type of its package URL, with the namespace."""
    url = f"pkg:{kind}/{quote(name)}@{quote(version, safe=':')}{qualifiers}"
    # Older crates write a slash for SPDX's OR.
    licences = {"licenses": [{"expression": re.sub(" */ *", " OR ", licence)}]} if licence else {}
    return {"type": "library", "bom-ref": url, "name": name, "version": version, "purl": url, **licences}


def locked(file: Path) -> list[dict[str, Any]]:
    """The packages of a Cargo.lock."""
    return list(tomllib.loads(file.read_text())["package"])


def of_programs(repo: Path, is_fips: bool) -> list[Component]:
    """The crates, Rust's standard library, and the FIPS module. The libraries of the host are not in a package."""
    checksums = {(crate["name"], crate["version"]): crate.get("checksum") for crate in locked(repo / "Cargo.lock")}
    found = [library("generic", "rust-std", compiler_fact("release"), "MIT OR Apache-2.0")]
    for crate in notices.linked(repo, is_fips):
        hashes = [{"alg": "SHA-256", "content": checksums[crate["name"], crate["version"]]}]
        found.append(library("cargo", crate["name"], crate["version"], crate["license"]) | {"hashes": hashes})
    if is_fips:
        (source,) = (crate for crate in locked(repo / "packaging/fips/Cargo.lock") if crate["name"] == "openssl-src")
        found.append(library("generic", "openssl", source["version"].partition("+")[2], "Apache-2.0") | {"description": "The OpenSSL FIPS Provider"})
    return found


def of_debian(status: str) -> list[Component]:
    """The packages in a status file of dpkg."""
    packages = [dict(re.findall(r"^(\w+): (.*)", paragraph, re.MULTILINE)) for paragraph in status.strip().split("\n\n")]
    return [library("deb/debian", it["Package"], it["Version"], qualifiers=f"?arch={it['Architecture']}") for it in packages]


def document(kind: str, name: str, version: str, components: list[Component]) -> str:
    """The whole list. It has no time and no serial number, so the same build gives the same bytes."""
    product = {"type": kind, "name": name, "version": version, "licenses": [{"expression": "Apache-2.0"}]}
    return json.dumps({"bomFormat": "CycloneDX", "specVersion": "1.6", "version": 1, "metadata": {"component": product}, "components": components}, indent=1)
