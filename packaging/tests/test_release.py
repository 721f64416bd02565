"""The commands of the workflow release.yml, with real skopeo and a real registry on the loopback. `make` and `gh` are stand-ins."""

import json
import os
import platform
import re
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path

import build_image
import components
import pytest
import release
import release_check
import stand_ins
from build import ARCHITECTURES, REPO
from build_version import of_packages
from harness.until import until

REGISTRY = release.BUILD / "tools/docker-registry/usr/bin/docker-registry"
WORKFLOW = (REPO / ".github/workflows/release.yml").read_text()
CHANGELOG = "# Changelog\n\n## 0.10.0 (2027-02-01)\n\n- [Quotas](docs/quotas.md#users), as in [Kafka](https://example.com/).\n\n## 0.9.1\n\n- Older.\n"
STATUS = "Package: bash\nArchitecture: amd64\nVersion: 5.2-2+b1\nDescription: A shell\n Version: none\n\nPackage: zlib1g\nArchitecture: amd64\nVersion: 1:1.2\n"
# The user `actor` with the password `token`, for the registry.
LOGIN = "actor:$2b$04$gft0/uHvMdnBThYahdr71eS9S/FLdG67Rm6fSKwUnMXTO0ljnU9Lu"
GH = """#!{python}
import json, os, sys
if sys.argv[1:3] == ["release", "list"]:
    print(open("{folder}/releases.json").read())
elif sys.argv[2] == os.environ.get("GH_FAILS"):
    sys.exit("HTTP 502")
else:
    json.dump(sys.argv[1:], open(f"{folder}/{{sys.argv[2]}}.json", "w"))
"""


@pytest.fixture
def registry(tmp_path):
    """The address of an empty registry that asks for a login."""
    if not REGISTRY.exists():
        pytest.skip("needs `setup.sh release-tests`")
    config, logins, log = tmp_path / "registry.yml", tmp_path / "htpasswd", tmp_path / "registry.log"
    logins.write_text(LOGIN)
    storage, auth = {"filesystem": {"rootdirectory": str(tmp_path / "registry")}}, {"htpasswd": {"realm": "test", "path": str(logins)}}
    config.write_text(json.dumps({"version": "0.1", "storage": storage, "auth": auth, "http": {"addr": "127.0.0.1:0"}}))
    with log.open("w") as file, subprocess.Popen([REGISTRY, "serve", config], stdout=file, stderr=file) as process:
        try:
            yield until(lambda: re.search(r"listening on ([\d.:]+)", log.read_text()))[1]
        finally:
            process.kill()


class Workflow:
    """One run of the workflow for a version."""

    def __init__(self, folder, patch, version):
        self.folder, self.patch, self.version, self.files = folder, patch, version, folder / "release-files"
        (folder / "Cargo.toml").write_text(f'[workspace.package]\nversion = "{version}"\n')
        (folder / "CHANGELOG.md").write_text(CHANGELOG)
        (folder / "bundle.json").write_text("{}")
        self.set_releases()
        patch.setenv("GITHUB_REF_NAME", f"v{version}")
        patch.setattr(release, "make", self.make)

    def set_releases(self, *tags, draft=None):
        (self.folder / "releases.json").write_text(json.dumps([{"tagName": tag, "isDraft": tag == draft} for tag in tags]))

    def make(self, goal, *settings):
        if goal != "image":
            name, version, out = release.GOALS[goal], of_packages(self.version), release.BUILD / "packages"
            stand_ins.packages(out, name, version, platform.machine())
            if "TRAIN=1" in settings:
                (out / f"{name}_{version}.profdata").write_text(platform.machine())
            return
        root = build_image.Archive()
        root.add("/usr/bin/flowstone", Path(settings[0].removeprefix("IMAGE_PROGRAMS="), "flowstone").read_bytes())
        root.add("/var/lib/dpkg/status", STATUS.encode())
        self.patch.setattr(build_image, "layer", lambda _: root.packed())
        self.patch.setattr(build_image, "output", lambda *_: self.version)
        (release.BUILD / "flowstone-image.tar").write_bytes(build_image.image(self.folder, "latest"))

    def step(self, name, **env):
        """Runs the command as the workflow has it."""
        (line,) = re.findall(rf"run: python3 packaging/release.py ({name}\b.*)", WORKFLOW)
        release.main(shlex.split(re.sub(r"\$(\w+)", lambda found: str(env[found[1]]), line)))

    def build(self, machines=tuple(ARCHITECTURES)):
        for machine in machines:
            self.patch.setattr(platform, "machine", lambda machine=machine: machine)
            for goal in re.search(r"goal: \[(.*)\]", WORKFLOW)[1].split(", "):
                self.step("build", GOAL=goal)

    def push(self):
        """The outputs of the step."""
        self.step("push")
        return dict(line.split("=", 1) for line in (self.folder / "outputs").read_text().splitlines())

    def publish(self, digest, is_attested=True):
        """The arguments of `gh release create` and of `gh release edit`."""
        self.step("publish", DIGEST=digest, ATTESTATION=self.folder / "bundle.json" if is_attested else "")
        return [json.loads((self.folder / f"{command}.json").read_text()) for command in ("create", "edit")]


@pytest.fixture
def workflow(tmp_path, monkeypatch, registry):
    gh, registries = tmp_path / "bin/gh", tmp_path / ".config/containers/registries.conf"
    for file in (gh, registries):
        file.parent.mkdir(parents=True)
    gh.write_text(GH.format(python=sys.executable, folder=tmp_path))
    gh.chmod(0o755)
    registries.write_text(f'[[registry]]\nlocation = "{registry}"\ninsecure = true\n')
    github = {"GITHUB_SERVER_URL": "https://example.com", "GITHUB_REPOSITORY": "Owner/Flowstone", "GITHUB_ACTOR": "actor", "GH_TOKEN": "token"}
    local = {"REGISTRY": registry, "GITHUB_OUTPUT": tmp_path / "outputs", "HOME": tmp_path, "PATH": f"{gh.parent}:{os.environ['PATH']}"}
    for name, value in (github | local).items():
        monkeypatch.setenv(name, str(value))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(release, "REPO", tmp_path)
    monkeypatch.setattr(release, "BUILD", tmp_path / "build")
    monkeypatch.setattr(components, "of_programs", lambda _, is_fips: [components.library("cargo", "openssl" if is_fips else "ring", "1.0.0")])
    return lambda version: Workflow(tmp_path, monkeypatch, version)


def skopeo(command, *words):
    return json.loads(subprocess.check_output(["skopeo", command, "--creds=actor:token", *words]))


def urls(file):
    return [component["purl"] for component in json.loads(file.read_text())["components"]]


def test_a_tag_becomes_a_release_and_an_image_for_both_processors(workflow, registry):
    run = workflow("0.10.0")
    run.set_releases("v1.0.0", "v0.9.1", draft="v1.0.0")
    run.build()
    outputs = run.push()
    assert run.push() == outputs, "a failed job is run again"
    assert outputs.keys() == set(re.findall(r"steps\.push\.outputs\.(\w+)", WORKFLOW))
    image = f"{registry}/owner/flowstone"
    assert outputs["image"] == image

    words, edit = run.publish(outputs["digest"])
    for architecture in ("amd64", "arm64"):
        for tag in ("0.10.0", "latest"):
            pulled = skopeo("inspect", f"--override-arch={architecture}", f"docker://{image}:{tag}")
            assert (pulled["Architecture"], pulled["Digest"]) == (architecture, outputs["digest"])
    expected = {"SHA256SUMS", "attestation.sigstore.json", "repository.py"}
    for machine, architecture in ARCHITECTURES.items():
        expected |= {f"flowstone-image_0.10.0_{architecture}.{suffix}" for suffix in ("tar", "cdx.json")}
        for name in ("flowstone", "flowstone-fips"):
            expected |= {f"{name}_0.10.0-1_{architecture}.deb", f"{name}-0.10.0-1.{machine}.rpm"}
            expected |= {f"{name}_0.10.0_{architecture}.{suffix}" for suffix in ("profdata", "cdx.json")}
        assert f"stand-in of flowstone 0.10.0 {machine}".encode() in (run.files / f"flowstone-image_0.10.0_{architecture}.tar").read_bytes()
    assert {Path(word).name for word in words if word.startswith("/")} == expected
    checked = subprocess.check_output(["sha256sum", "--check", "--strict", outputs["checksums"]], cwd=run.files, text=True)
    assert set(re.findall("(.*): OK", checked)) == expected - {"SHA256SUMS", "attestation.sigstore.json"}

    assert words[:3] + words[-2:] == ["release", "create", "v0.10.0", "--repo", "Owner/Flowstone"]
    assert {"--draft", "--verify-tag", "--prerelease=false"} <= set(words)
    assert edit[:5] == ["release", "edit", "v0.10.0", "--draft=false", "--latest=true"]
    link = "https://example.com/Owner/Flowstone/blob/v0.10.0/docs/quotas.md#users"
    assert words[-3].startswith(f"--notes=- [Quotas]({link}), as in [Kafka](https://example.com/).\n\n[Install]")

    assert urls(run.files / "flowstone-fips_0.10.0_arm64.cdx.json") == ["pkg:cargo/openssl@1.0.0"]
    of_debian = ["pkg:deb/debian/bash@5.2-2%2Bb1?arch=amd64", "pkg:deb/debian/zlib1g@1:1.2?arch=amd64"]
    assert urls(run.files / "flowstone-image_0.10.0_amd64.cdx.json") == ["pkg:cargo/ring@1.0.0", *of_debian]


def test_a_repository_that_cannot_attest_gets_its_release(workflow):
    run = workflow("0.10.0")
    run.build()
    words, _ = run.publish(run.push()["digest"], is_attested=False)
    assert not (run.files / release.ATTESTATION).exists()
    assert "gh attestation verify" not in words[-3]


@pytest.mark.parametrize(("version", "other", "flag"), [("0.10.0-rc.1", "v0.9.0", "--prerelease=true"), ("0.9.1", "v0.10.0", "--prerelease=false")])
def test_a_prerelease_and_a_correction_of_an_older_version_are_not_the_latest(workflow, version, other, flag):
    run = workflow(version)
    run.set_releases(other)
    run.build()
    outputs = run.push()
    create, edit = run.publish(outputs["digest"])
    assert flag in create
    assert "--latest=false" in edit
    assert skopeo("list-tags", f"docker://{outputs['image']}")["Tags"] == [version]
    assert [file.name for file in run.files.iterdir() if not re.fullmatch(r"[\w.-]+", file.name)] == [], "GitHub renames these files"


def test_nothing_is_pushed_if_a_build_is_missing_or_the_release_exists(workflow, tmp_path):
    run = workflow("0.10.0")
    run.build(["x86_64"])
    with pytest.raises(SystemExit, match=r"lacks flowstone_0\.10\.0_arm64"):
        run.push()
    run.build(["aarch64"])
    run.set_releases("v0.10.0")
    with pytest.raises(SystemExit, match=r"the release v0\.10\.0 exists"):
        run.push()
    assert list(tmp_path.glob("registry/**/_manifests")) == []


def test_the_image_gets_no_tag_if_the_upload_of_the_files_fails(workflow, monkeypatch, tmp_path):
    run = workflow("0.10.0")
    run.build()
    digest = run.push()["digest"]
    monkeypatch.setenv("GH_FAILS", "create")
    with pytest.raises(SystemExit, match="HTTP 502"):
        run.publish(digest)
    assert list(tmp_path.glob("registry/**/_manifests/revisions")) != []
    assert list(tmp_path.glob("registry/**/_manifests/tags/*")) == []


def test_each_package_and_the_image_are_checked_before_the_release(workflow, monkeypatch):
    checked = []
    monkeypatch.setattr(release_check, "check_package", checked.append)
    monkeypatch.setattr(release_check, "check_image", checked.append)
    run = workflow("0.10.0-rc.1")
    run.build()
    for machine in ARCHITECTURES:
        monkeypatch.setattr(platform, "machine", lambda machine=machine: machine)
        run.step("check")
    assert sorted(checked) == sorted(file for file in run.files.iterdir() if file.suffix in (".deb", ".rpm", ".tar"))
    assert "publish:\n    needs: [gate, check]\n" in WORKFLOW

    next(run.files.glob("flowstone-fips-*.aarch64.rpm")).unlink()
    with pytest.raises(SystemExit, match=r"lacks flowstone-fips-.*aarch64\.rpm"):
        run.step("check")


@pytest.mark.parametrize(("declared", "tag", "complaint"), [("0.10.0", "v0.10.1", "Cargo.toml has the version"), ("0.1.0", "v0.1.0", "has no section")])
def test_a_tag_that_does_not_fit_the_source_is_refused_before_the_build(workflow, monkeypatch, declared, tag, complaint):
    run = workflow(declared)
    monkeypatch.setenv("GITHUB_REF_NAME", tag)
    with pytest.raises(SystemExit, match=complaint):
        run.build()
    assert not release.BUILD.exists()


@pytest.mark.parametrize(("is_fips", "cryptography"), [(False, {"ring"}), (True, {"rustls-openssl", "pkg:generic/openssl@3.1.2"})])
def test_the_list_of_components_has_what_a_build_links(is_fips, cryptography):
    listed = components.of_programs(REPO, is_fips)
    names = {component[key] for component in listed for key in ("name", "purl")}
    assert names & {"ring", "rustls-openssl", "pkg:generic/openssl@3.1.2"} == cryptography
    assert names & {"rustls", "rust-std", "proptest", "flowstone-broker"} == {"rustls", "rust-std"}
    assert len({component["bom-ref"] for component in listed}) == len(listed)
    assert [component["name"] for component in listed if "/" in component["licenses"][0]["expression"]] == []
    (locked,) = (crate for crate in tomllib.loads((REPO / "Cargo.lock").read_text())["package"] if crate["name"] == "zstd-sys")
    (zstd,) = (component for component in listed if component["name"] == "zstd-sys")
    assert (zstd["purl"], zstd["hashes"][0]["content"]) == (f"pkg:cargo/zstd-sys@{locked['version'].replace('+', '%2B')}", locked["checksum"])
