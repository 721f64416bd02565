"""The steps that turn a tag into a release on GitHub. .github/workflows/release.yml calls them in this order:

  build    on each processor, for each kind of package: builds the files of the release
  check    on each processor: installs each package, and starts the image
  push     writes the checksums of all files, and pushes the image without a tag
  publish  tags the image and publishes the release, after the workflow has attested the files and the image

The tag, the repository's name and the token come from GitHub's variables. `push` and `publish` can be repeated until the release exists.
"""

import argparse
import base64
import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any

import components
import release_check
from build import ARCHITECTURES, REPO, SUMMARY, output
from profile_guided import BUILD
from repository import CHECKSUMS, sha256

# The goals of the Makefile, each with the package that it builds.
GOALS = {"packages": "flowstone", "packages-fips": "flowstone-fips"}
IMAGE = "flowstone-image"
ATTESTATION = "attestation.sigstore.json"
INDEX_TYPE = "application/vnd.oci.image.index.v1+json"
# `gh` lists the newest releases first.
RELEASES_MAX = 1000


@dataclass(frozen=True)
class Release:
    """A tag that fits the source, and the directory with its files."""

    version: str
    changes: str
    files: Path

    @property
    def tag(self) -> str:
        return f"v{self.version}"

    @property
    def is_prerelease(self) -> bool:
        return "-" in self.version

    def file(self, product: str, architecture: str, suffix: str) -> Path:
        return self.files / f"{product}_{self.version}_{architecture}.{suffix}"


def release_of(tag: str, repo: Path, files: Path) -> Release:
    """Refuses a tag that is not the source's version, or that the changelog lacks. A pre-release has the section of its release."""
    version = tomllib.loads((repo / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    if tag != f"v{version}":
        sys.exit(f"release.py: the tag is {tag}, but Cargo.toml has the version {version}. Change the version, and tag that commit.")
    heading = f"## {version.partition('-')[0]}"
    section = re.search(rf"^{re.escape(heading)}(?: [^\n]*)?\n(.*?)(?=^## |\Z)", (repo / "CHANGELOG.md").read_text(), re.MULTILINE | re.DOTALL)
    if not section:
        sys.exit(f"release.py: CHANGELOG.md has no section `{heading}`. Add the section, and tag that commit.")
    return Release(version, section[1].strip(), files.resolve())


def make(*words: str) -> None:
    if subprocess.run(["make", *words], cwd=REPO, check=False).returncode != 0:
        sys.exit(f"release.py: `make {' '.join(words)}` has failed")


def build(release: Release, goal: str) -> None:
    """Builds one kind of packages for this processor. The image gets the programs of the standard deb, which are faster than those of `make build`."""
    package, architecture, built = GOALS[goal], ARCHITECTURES[platform.machine()], BUILD / "packages"
    is_fips = package != "flowstone"
    # The packages of an earlier build must not get into the release.
    shutil.rmtree(built, ignore_errors=True)
    make(goal, "TRAIN=1")
    release.files.mkdir(parents=True, exist_ok=True)
    for file in [*built.glob("*.deb"), *built.glob("*.rpm")]:
        # GitHub would replace the tilde of a pre-release itself, and the checksums would name files that do not exist.
        shutil.copyfile(file, release.files / file.name.replace("~", "."))
    (profile,) = built.glob("*.profdata")
    shutil.copyfile(profile, release.file(package, architecture, "profdata"))
    linked = components.of_programs(REPO, is_fips)
    release.file(package, architecture, "cdx.json").write_text(components.document("application", package, release.version, linked))
    if is_fips:
        return
    with tempfile.TemporaryDirectory() as unpacked:
        (deb,) = built.glob(f"{package}_*.deb")
        output("dpkg-deb", "--extract", deb, unpacked)
        make("image", f"IMAGE_PROGRAMS={unpacked}/usr/bin")
    archive = shutil.copyfile(BUILD / f"{IMAGE}.tar", release.file(IMAGE, architecture, "tar"))
    contents = linked + components.of_debian(dpkg_status(archive))
    release.file(IMAGE, architecture, "cdx.json").write_text(components.document("container", package, release.version, contents))


def require(release: Release, *patterns: str) -> list[Path]:
    """The files with these names. Refuses to go on if a build's files are missing."""
    if missing := [pattern for pattern in patterns if not any(release.files.glob(pattern))]:
        sys.exit(f"release.py: {release.files} lacks {', '.join(missing)}. Run the jobs that build them again.")
    return [file for pattern in patterns for file in release.files.glob(pattern)]


def check(release: Release) -> None:
    """Tries the packages and the image of this processor."""
    machine = platform.machine()
    debs = [f"{package}_*_{ARCHITECTURES[machine]}.deb" for package in GOALS.values()]
    rpms = [f"{package}-[0-9]*.{machine}.rpm" for package in GOALS.values()]
    *packages, image = require(release, *debs, *rpms, release.file(IMAGE, ARCHITECTURES[machine], "tar").name)
    for package in packages:
        release_check.check_package(package)
    release_check.check_image(image)


def member(archive: tarfile.TarFile, name: str) -> IO[bytes]:
    return archive.extractfile(name) or sys.exit(f"release.py: {name} in the image is no file")


def blob_path(descriptor: dict[str, Any]) -> str:
    return f"blobs/{descriptor['digest']}".replace(":", "/")


def manifest_of(archive: tarfile.TarFile) -> tuple[dict[str, Any], dict[str, Any]]:
    """The descriptor and the manifest of the image in an archive of build_image.py."""
    (descriptor,) = json.load(member(archive, "index.json"))["manifests"]
    return descriptor, json.load(member(archive, blob_path(descriptor)))


def dpkg_status(image: Path) -> str:
    """Describes the Debian packages that the image has files of."""
    with tarfile.open(image) as archive:
        (layer,) = manifest_of(archive)[1]["layers"]
        with tarfile.open(fileobj=member(archive, blob_path(layer))) as root:
            return member(root, "var/lib/dpkg/status").read().decode()


def write_layout(release: Release, layout: Path) -> None:
    """An OCI layout with one index for the images of all processors."""
    (layout / "blobs/sha256").mkdir(parents=True)
    manifests = []
    for architecture in ARCHITECTURES.values():
        with tarfile.open(release.file(IMAGE, architecture, "tar")) as archive:
            descriptor, manifest = manifest_of(archive)
            for path in map(blob_path, [descriptor, manifest["config"], *manifest["layers"]]):
                (layout / path).write_bytes(member(archive, path).read())
        manifests.append({key: descriptor[key] for key in ("mediaType", "digest", "size")} | {"platform": {"os": "linux", "architecture": architecture}})
    annotations = {"org.opencontainers.image.source": repository_url(), "org.opencontainers.image.description": SUMMARY}
    index = json.dumps({"schemaVersion": 2, "mediaType": INDEX_TYPE, "manifests": manifests, "annotations": annotations}).encode()
    of_index = {"mediaType": INDEX_TYPE, "digest": f"sha256:{hashlib.sha256(index).hexdigest()}", "size": len(index)}
    (layout / blob_path(of_index)).write_bytes(index)
    (layout / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [of_index]}))
    (layout / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))


def variable(name: str) -> str:
    return os.environ.get(name) or sys.exit(f"release.py: the variable {name} is not set. The workflow release.yml sets it.")


def repository_url() -> str:
    return f"{variable('GITHUB_SERVER_URL')}/{variable('GITHUB_REPOSITORY')}"


def image_name() -> str:
    """The name of an image must be in lower case."""
    return f"{variable('REGISTRY')}/{variable('GITHUB_REPOSITORY')}".lower()


def copy_image(source: str, reference: str) -> None:
    """Copies the images of all processors into the registry. The reference is `:TAG` or `@DIGEST`."""
    login = base64.b64encode(f"{variable('GITHUB_ACTOR')}:{variable('GH_TOKEN')}".encode()).decode()
    with tempfile.TemporaryDirectory() as work:
        logins = Path(work, "auth.json")
        logins.write_text(json.dumps({"auths": {variable("REGISTRY"): {"auth": login}}}))
        output("skopeo", "copy", "--all", "--preserve-digests", "--retry-times=3", "--authfile", logins, source, f"docker://{image_name()}{reference}")


def push_image(release: Release) -> str:
    """Pushes the image without a tag, so nobody pulls it before the release. Returns its digest, which depends on the compression."""
    with tempfile.TemporaryDirectory() as work:
        plain = Path(work, "plain")
        write_layout(release, plain)
        output("skopeo", "copy", "--all", "--dest-compress", f"--digestfile={work}/digest", f"oci:{plain}", f"oci:{work}/compressed")
        digest = Path(work, "digest").read_text().strip()
        copy_image(f"oci:{work}/compressed", f"@{digest}")
    return digest


def gh_release(*words: str | Path) -> str:
    return output("gh", "release", *words, "--repo", variable("GITHUB_REPOSITORY"))


def published_tags(release: Release) -> list[str]:
    """The tags of the other releases. Refuses to go on if this one exists: a second build has other bytes, which must not replace its image."""
    releases = json.loads(gh_release("list", "--json=tagName,isDraft", f"--limit={RELEASES_MAX}"))
    if any(it["tagName"] == release.tag for it in releases):
        sys.exit(f"release.py: the release {release.tag} exists. If it is a draft, delete the draft, and run this job again. Otherwise, tag a new version.")
    return [it["tagName"] for it in releases if not it["isDraft"]]


def is_latest(tag: str, others: list[str]) -> bool:
    """A pre-release is never the latest release, and neither is a correction of an older version."""
    versions = {it: tuple(map(int, it[1:].split("."))) for it in [tag, *others] if re.fullmatch(r"v\d+\.\d+\.\d+", it)}
    return tag in versions and versions[tag] == max(versions.values())


def push(release: Release) -> None:
    """Writes the checksums, pushes the image, and tells the workflow what to attest."""
    # A build writes each list after the files that it describes.
    lists = [release.file(product, architecture, "cdx.json") for product in [*GOALS.values(), IMAGE] for architecture in ARCHITECTURES.values()]
    require(release, *(file.name for file in lists))
    published_tags(release)
    # With this script, a site needs no clone to make its own repository.
    shutil.copy(Path(__file__).with_name("repository.py"), release.files)
    files = sorted(file for file in release.files.iterdir() if file.name not in (CHECKSUMS, ATTESTATION))
    (release.files / CHECKSUMS).write_text("".join(f"{sha256(file)}  {file.name}\n" for file in files))
    digest = push_image(release)
    with Path(variable("GITHUB_OUTPUT")).open("a") as results:
        results.write(f"checksums={release.files / CHECKSUMS}\nimage={image_name()}\ndigest={digest}\n")


def notes(release: Release, digest: str, is_attested: bool) -> str:
    """The section of the changelog, with links into the tag's source, and the commands that check a download."""
    source, repository = f"{repository_url()}/blob/{release.tag}", variable("GITHUB_REPOSITORY")
    changes = re.sub(r"\]\((?![a-z]+:|#)", f"]({source}/", release.changes)
    text = f"""{changes}

[Install]({source}/docs/install.md) the packages, or [upgrade]({source}/docs/upgrade.md). The image is for x86-64 and ARM:

```
docker pull {image_name()}:{release.version}    # {digest}
```
"""
    if not is_attested:
        return text
    return f"""{text}
These commands check that the workflow of this repository has built a file or the image:

```
gh attestation verify FILE --repo {repository}
gh attestation verify oci://{image_name()}:{release.version} --repo {repository}
```
"""


def publish(release: Release, digest: str, attestation: str) -> None:
    """Nothing is visible until all files are uploaded. The release comes last, so a published release is complete."""
    latest = is_latest(release.tag, published_tags(release))
    if attestation:
        shutil.copyfile(attestation, release.files / ATTESTATION)
    flags = ["--draft", "--verify-tag", f"--title=Flowstone {release.version}", f"--prerelease={release.is_prerelease}".lower()]
    gh_release("create", release.tag, *sorted(release.files.iterdir()), *flags, f"--notes={notes(release, digest, bool(attestation))}")
    for tag in [release.version, "latest"] if latest else [release.version]:
        copy_image(f"docker://{image_name()}@{digest}", f":{tag}")
    print(gh_release("edit", release.tag, "--draft=false", f"--latest={latest}".lower()), end="")


def main(words: list[str]) -> None:
    """Runs one step."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=Path, default=Path("release-files"), help="the directory with the files of the release")
    steps = parser.add_subparsers(dest="step", required=True)
    steps.add_parser("build").add_argument("goal", choices=GOALS)
    steps.add_parser("check")
    steps.add_parser("push")
    last = steps.add_parser("publish")
    last.add_argument("--digest", required=True, help="the digest of the image, from `push`")
    last.add_argument("--attestation", required=True, help="the Sigstore bundle that attests the files; empty if the repository cannot attest")
    asked = parser.parse_args(words)
    release = release_of(variable("GITHUB_REF_NAME"), REPO, asked.files)
    if asked.step == "build":
        build(release, asked.goal)
    elif asked.step == "check":
        check(release)
    elif asked.step == "push":
        push(release)
    else:
        publish(release, asked.digest, asked.attestation)


if __name__ == "__main__":
    main(sys.argv[1:])
