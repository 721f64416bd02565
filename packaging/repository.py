"""Turns debs and rpms into an apt and dnf repository that is signed with your own GnuPG key. It needs no network.

Give it all versions and processors that the repository should offer. The given packages are not changed.
It needs Python 3.11 and gpg, for debs also dpkg-dev, and for rpms also rpm and createrepo-c.
"""

# Each release has this file, so it imports nothing else of the source tree.
import argparse
import email.utils
import hashlib
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NoReturn

CHECKSUMS = "SHA256SUMS"
KEY_FILE = "flowstone.asc"
# dnf's settings cannot contain a key. A key that came from the repository's server could be replaced together with the packages.
RPM_KEYS = "/etc/pki/rpm-gpg"
# The commands that each kind of package needs, and Debian's packages that have them.
TOOLS = {".deb": {"gpg": "gnupg", "dpkg-scanpackages": "dpkg-dev"}, ".rpm": {"gpg": "gnupg", "rpmsign": "rpm", "createrepo_c": "createrepo-c"}}


def fail(message: str) -> NoReturn:
    sys.exit(f"repository.py: {message}")


def output(*command: str | Path, cwd: Path | None = None) -> str:
    """What a command prints. It keeps the terminal, on which gpg asks for a passphrase."""
    done = subprocess.run(command, cwd=cwd, capture_output=True, encoding="utf-8", errors="replace", check=False)
    if done.returncode != 0:
        fail(f"{command[0]} has failed:\n{done.stderr.strip()}")
    return done.stdout


def sha256(file: Path) -> str:
    with file.open("rb") as content:
        return hashlib.file_digest(content, "sha256").hexdigest()


def find_packages(given: list[Path]) -> list[Path]:
    """The given packages, and those in the given directories. Each name occurs once."""
    found: dict[str, Path] = {}
    for path in given:
        files = [file for file in (sorted(path.iterdir()) if path.is_dir() else [path]) if file.suffix in TOOLS and file.is_file()]
        if not files:
            fail(f"{path} is no deb or rpm, and no directory with one. Download the packages of a release, or run `make packages`.")
        for file in files:
            check_download(file)
            first = found.setdefault(file.name, file)
            if first != file and sha256(first) != sha256(file):
                fail(f"{first} and {file} have the same name, but differ. Give only one of them.")
    return list(found.values())


def check_download(file: Path) -> None:
    """A signature would vouch for a damaged package. So a package must match the checksums beside it, if they name it."""
    checksums = file.with_name(CHECKSUMS)
    listed = re.findall(rf"^(\w+) [ *]{re.escape(file.name)}$", checksums.read_text(), re.MULTILINE) if checksums.exists() else []
    if listed and listed != [sha256(file)]:
        fail(f"{file} does not match {checksums}. Download the package again.")


def fingerprint_of(key: str) -> str:
    """The fingerprint of the one secret key with this name."""
    listed = subprocess.run(["gpg", "--batch", "--with-colons", "--list-secret-keys", "--", key], capture_output=True, check=False).stdout
    found: list[str] = [it.decode() for it in re.findall(rb"^sec:.*\nfpr:+(\w+):", listed, re.MULTILINE)]
    if not found:
        fail(f"gpg has no secret key {key!r}. This command creates one: gpg --quick-generate-key NAME rsa4096 sign never")
    if len(found) > 1:
        fail(f"gpg has several secret keys {key!r}. Give one of their fingerprints: {', '.join(found)}")
    return found[0]


def sign(fingerprint: str, how: str, file: Path, signed: Path) -> None:
    output("gpg", "--local-user", fingerprint, "--digest-algo=SHA256", "--armor", "--output", signed, how, file)


def index_debs(root: Path, fingerprint: str, url: str) -> None:
    """A flat repository. Its signed index has the checksum of each deb."""
    folder = root / "deb"
    index, release = folder / "Packages", folder / "Release"
    listed = output("dpkg-scanpackages", "--multiversion", ".", cwd=folder)
    for deb in folder.glob("*.deb"):
        # dpkg-scanpackages reads only the start of a deb, and leaves out a deb that it cannot read.
        is_whole = subprocess.run(["dpkg-deb", "--contents", deb], capture_output=True, check=False).returncode == 0
        if not is_whole or f"\nFilename: ./{deb.name}\n" not in listed:
            fail(f"{deb.name} is damaged. Download or build the package again.")
    index.write_text(listed, encoding="utf-8")
    # Without Valid-Until: a site without internet may keep a repository for years.
    date = email.utils.formatdate(usegmt=True)
    release.write_text(f"Origin: Flowstone\nLabel: Flowstone\nDate: {date}\nSHA256:\n {sha256(index)} {index.stat().st_size} {index.name}\n")
    sign(fingerprint, "--clearsign", release, folder / "InRelease")
    release.unlink()
    key = "".join(f" {line or '.'}\n" for line in (root / KEY_FILE).read_text().splitlines())
    (root / "flowstone.sources").write_text(f"Types: deb\nURIs: {url}/deb\nSuites: ./\nSigned-By:\n{key}")


def index_rpms(root: Path, fingerprint: str, url: str) -> None:
    """Signs each rpm and the index, because dnf checks them separately."""
    folder = root / "rpm"
    macros = [f"--define=__gpg {shutil.which('gpg')}", f"--define=_gpg_name {fingerprint}", "--define=_gpg_digest_algo sha256"]
    output("rpmsign", "--addsign", *macros, *sorted(folder.iterdir()))
    output("createrepo_c", "--no-database", folder)
    sign(fingerprint, "--detach-sign", folder / "repodata/repomd.xml", folder / "repodata/repomd.xml.asc")
    checks = f"gpgcheck=1\nrepo_gpgcheck=1\ngpgkey=file://{RPM_KEYS}/{KEY_FILE}\n"
    (root / "flowstone.repo").write_text(f"[flowstone]\nname=Flowstone\nbaseurl={url}/rpm\n{checks}")


def create(packages: list[Path], out: Path, fingerprint: str, url: str) -> None:
    """The repository appears whole, or not at all."""
    out.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=f".{out.name}-", dir=out.parent) as work:
        root = Path(work, out.name)
        for package in packages:
            folder = root / package.suffix[1:]
            folder.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(package, folder / package.name)
        (root / KEY_FILE).write_text(output("gpg", "--armor", "--export-options=export-minimal", "--export", fingerprint))
        if (root / "deb").exists():
            index_debs(root, fingerprint, url)
        if (root / "rpm").exists():
            index_rpms(root, fingerprint, url)
        # apt and web servers read as other users.
        for path in [root, *root.rglob("*")]:
            path.chmod(0o755 if path.is_dir() else 0o644)
        root.rename(out)


def main() -> None:
    """Creates the repository, and says how a host uses it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("packages", type=Path, nargs="+", help="debs, rpms, and directories with them")
    parser.add_argument("--key", required=True, help="the name or the fingerprint of a secret key of gpg")
    parser.add_argument("--out", type=Path, required=True, help="a new directory for the repository")
    parser.add_argument("--url", help="where the hosts will find that directory. The default is its file: URL")
    asked = parser.parse_args()
    out = asked.out.resolve()
    url = (asked.url or out.as_uri()).rstrip("/")
    if not re.fullmatch(r"(https?://|file:/)\S+", url):
        fail(f"{url!r} is no URL. It must start with https://, http:// or file:/, and have %20 for a space.")
    try:
        if out.exists():
            fail(f"{out} exists. Remove it, or choose a new directory.")
        packages = find_packages(asked.packages)
        if missing := {debian for package in packages for tool, debian in TOOLS[package.suffix].items() if not shutil.which(tool)}:
            fail(f"commands are missing. On Debian, run: apt install {' '.join(sorted(missing))}")
        fingerprint = fingerprint_of(asked.key)
        create(packages, out, fingerprint, url)
    except OSError as error:
        fail(str(error))
    print(f"{out} is signed with the key {fingerprint}. Hosts must find it at {url}.")
    if (out / "deb").exists():
        print("For apt, copy flowstone.sources to /etc/apt/sources.list.d.")
    if (out / "rpm").exists():
        print(f"For dnf, copy flowstone.repo to /etc/yum.repos.d, and {KEY_FILE} to {RPM_KEYS}.")


if __name__ == "__main__":
    main()
