"""Builds the deb and the rpm: `make packages`, or `packaging/build.py --binaries DIR --out DIR` for programs that are built already.

With `--fips`, it builds the package flowstone-fips instead: `make packages-fips`.

The same commit, compiler and profile (profile_guided.py) give the same bytes: times come from the commit, and paths of this machine are
taken out of the programs.
"""

import argparse
import gzip
import hashlib
import os
import platform
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import build_version
import notices
import profile_guided
from profile_guided import PROGRAMS

HERE = Path(__file__).resolve().parent
REPO = HERE.parent
# Ansible finds the collection there.
COLLECTION, INSTALLED_COLLECTION = HERE / "ansible", "usr/share/ansible/collections/ansible_collections/flowstone/cluster"
REVISION = "1"
# Of xz; tests do not wait for small packages.
LEVEL = os.environ.get("LEVEL", "6")
SUMMARY = "Kafka-compatible event broker for bare-metal servers"
DESCRIPTION = """\
One daemon, no JVM: clients, tools and dashboards for Apache Kafka work
with it unchanged. A record is acknowledged once it is on stable storage."""
# Debian's and RPM's names of the processor.
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
# The newest symbols that RHEL 9 has, the oldest of the systems in docs/servers.md.
OLDEST = {"GLIBC": (2, 34), "GCC": (7, 0)}
# Debian's own libraries. A compiler from elsewhere may put its libgcc before them in ld.so.conf.
DEBIAN_LIBRARIES = f"/lib/{platform.machine()}-linux-gnu"
EXECUTABLE, PLAIN, SECRET = 0o755, 0o644, 0o640

# Where flowstone-fips keeps its module, and the configuration that its installation writes. The programs know the latter, too.
PRIVATE, OPENSSL_CONF = "usr/lib/flowstone", "/etc/flowstone/openssl.cnf"


@dataclass(frozen=True)
class Product:
    """What is packed: the programs in a folder, and for the FIPS build the folder that fips/module.sh has filled."""

    binaries: Path
    module: Path | None

    @property
    def name(self) -> str:
        """The name of the package."""
        return "flowstone-fips" if self.module else "flowstone"

    @property
    def description(self) -> str:
        """What the package says of itself."""
        return DESCRIPTION + ("\nThis build does its cryptography with the OpenSSL FIPS Provider 3.1.2." if self.module else "")

    @property
    def steps(self) -> dict[str, str]:
        """The values for the package's scripts."""
        install = f"/{PRIVATE}/install-module /{PRIVATE}/fips.so {OPENSSL_CONF}"
        remove = f"rm -f {OPENSSL_CONF} {Path(OPENSSL_CONF).with_name('fips-module')}"
        return {"INSTALL_MODULE": install, "REMOVE_MODULE": remove} if self.module else {"INSTALL_MODULE": ":", "REMOVE_MODULE": ":"}


def output(*command: str | Path, cwd: Path = REPO, env: Mapping[str, str] | None = None) -> str:
    """What a command prints, in English; ends the build with its complaint where it fails."""
    env = {**(env or os.environ), "LC_ALL": "C", "LANGUAGE": "C"}
    done = subprocess.run([str(word) for word in command], cwd=cwd, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"build.py: {' '.join(map(str, command))} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def version() -> str:
    """The version of the packages."""
    return build_version.of_packages(os.environ.get("VERSION") or build_version.of_programs())


def commit_time() -> int:
    """Seconds since 1970 that all files are dated with."""
    if given := os.environ.get("SOURCE_DATE_EPOCH"):
        return int(given)
    return int(output("git", "log", "-1", "--format=%ct"))


def compile_programs(target: Path, is_fips: bool) -> Path:
    """Builds both programs without paths of this machine in them; returns their folder."""
    cargo_home = Path(os.environ.get("CARGO_HOME") or Path.home() / ".cargo")
    maps = {str(REPO): "/usr/src/flowstone", str(cargo_home): "/usr/src/cargo", str(target): "/usr/src/build"}
    flags = [os.environ.get("RUSTFLAGS", ""), *(f"--remap-path-prefix={here}={there}" for here, there in maps.items())]
    c_flags = " ".join(f"-ffile-prefix-map={here}={there}" for here, there in maps.items())
    env = os.environ | {"RUSTFLAGS": " ".join(flags).strip(), "CFLAGS": c_flags, "CARGO_INCREMENTAL": "0", "FLOWSTONE_VERSION": version().replace("~", "-")}
    folder = profile_guided.Build(target, env, is_fips).programs()
    for name in PROGRAMS:
        for library, text in set(re.findall(r"\((GLIBC|GCC)_([0-9.]+)\)", output("objdump", "-T", folder / name))):
            if tuple(map(int, text.split(".")))[:2] > OLDEST[library]:
                sys.exit(f"build.py: {name} needs {library}_{text}, which RHEL 9 lacks: build on Debian 12, with Rust's own linker")
    return folder


class Tree:
    """The files of one package, below a folder."""

    def __init__(self, root: Path) -> None:
        """An empty tree."""
        self.root = root
        shutil.rmtree(root, ignore_errors=True)
        root.mkdir(parents=True)

    def add(self, path: str, content: str | bytes | Path, mode: int = PLAIN) -> Path:
        """Adds a file: a text, bytes, or a copy of another file."""
        to = self.root / path
        to.parent.mkdir(parents=True, exist_ok=True)
        if isinstance(content, Path):
            shutil.copyfile(content, to)
        else:
            to.write_bytes(content.encode() if isinstance(content, str) else content)
        to.chmod(mode)
        return to

    def add_compressed(self, path: str, content: bytes) -> None:
        """Adds a file with `.gz` behind its name."""
        self.add(f"{path}.gz", gzip.compress(content, mtime=0))

    def files(self) -> Iterator[Path]:
        """All files, in order."""
        return (path for path in sorted(self.root.rglob("*")) if path.is_file() and not path.is_symlink())

    def date(self, seconds: int) -> None:
        """Gives each entry the same time, and folders their usual mode."""
        for path in [*self.root.rglob("*"), self.root]:
            if path.is_dir():
                path.chmod(EXECUTABLE)
            os.utime(path, (seconds, seconds), follow_symlinks=False)


def unit(product: Product, name: str = "flowstone.service") -> str:
    """A service of the package."""
    return (HERE / "service" / name).read_text().replace("/doc/flowstone/", f"/doc/{product.name}/")


def instance_unit(text: str) -> str:
    """`flowstone@NAME.service`, for several nodes on one host: the same unit with a configuration and a folder for each."""
    for one, many in {
        "Description=Flowstone event broker": "Description=Flowstone event broker %i",
        "/etc/flowstone/server.properties": "/etc/flowstone/%i.properties",
        "StateDirectory=flowstone\n": "StateDirectory=flowstone/%i\n",
        "=/var/lib/flowstone\n": "=/var/lib/flowstone/%i\n",
        "systemctl edit flowstone`": "systemctl edit flowstone@NAME`",
    }.items():
        if one not in text:
            sys.exit(f"build.py: flowstone.service has no {one!r}")
        text = text.replace(one, many)
    return text


def add_programs(tree: Tree, debug: Tree, binaries: Path) -> list[str]:
    """Adds the programs without their debug symbols, which go into a tree of their own; returns the build ids."""
    ids = []
    for name in PROGRAMS:
        program = tree.add(f"usr/bin/{name}", binaries / name, EXECUTABLE)
        found = re.search(r"Build ID: ([0-9a-f]+)", output("readelf", "--notes", program))
        if found is None:
            sys.exit(f"build.py: {program} has no build id: link it with --build-id")
        ids.append(found[1])
        symbols = debug.add(f"usr/lib/debug/.build-id/{found[1][:2]}/{found[1][2:]}.debug", b"")
        output("objcopy", "--only-keep-debug", "--compress-debug-sections", binaries / name, symbols)
        symbols.chmod(PLAIN)
        output("strip", "--strip-all", "--remove-section=.comment", program)
    return ids


def without_source_links(page: str) -> str:
    """A page of the manual, which has ARCHITECTURE.md beside it. Links to other files of the source tree would lead nowhere, so they become text."""
    page = page.replace("](../ARCHITECTURE.md", "](ARCHITECTURE.md")
    return re.sub(r"!?\[([^]]*)\]\(\.\./([^)]*)\)", r"\1 (`\2` in the source tree)", page)


def add_shared_files(tree: Tree, product: Product, work: Path) -> None:
    """Adds what the deb and the rpm have beside the programs."""
    binaries = product.binaries
    tree.add("usr/lib/systemd/system/flowstone.slice", HERE / "service/flowstone.slice")
    tree.add("usr/lib/systemd/system/flowstone.service", unit(product))
    tree.add("usr/lib/systemd/system/flowstone@.service", instance_unit(unit(product)))
    tree.add("usr/lib/systemd/system/flowstone-mirror.service", unit(product, "flowstone-mirror.service"))
    tree.add("usr/lib/systemd/system/flowstone-mount.service", unit(product, "flowstone-mount.service"))
    tree.add("usr/lib/sysusers.d/flowstone.conf", HERE / "service/flowstone.sysusers")
    tree.add("etc/flowstone/server.properties", HERE / "service/server.properties", SECRET)

    pages = work / "man"
    shutil.rmtree(pages, ignore_errors=True)
    pages.mkdir()
    output(binaries / "flowstone", "man-pages", pages)
    (pages / "flowstoned.1").write_text(output(binaries / "flowstoned", "man-page"))
    for page in sorted(pages.iterdir()):
        tree.add_compressed(f"usr/share/man/man1/{page.name}", page.read_bytes())
    for shell, path in {"bash": "bash-completion/completions/flowstone", "fish": "fish/vendor_completions.d/flowstone.fish"}.items():
        tree.add(f"usr/share/{path}", output(binaries / "flowstone", "completions", shell))

    tree.add("usr/share/flowstone/seccomp.json", HERE / "seccomp.json")
    for file in sorted(COLLECTION.rglob("[!.]*")):
        if file.is_file() and file.parent.name != "__pycache__":
            tree.add(f"{INSTALLED_COLLECTION}/{file.relative_to(COLLECTION)}", file, EXECUTABLE if os.access(file, os.X_OK) else PLAIN)
    # An installation by hand uses the same two files. server.properties stays as it is, so that an upgrade never replaces it.
    tree.add("usr/share/flowstone/secured.properties", COLLECTION / "playbooks/roles/flowstone/files/secured.properties")
    tree.add("usr/share/flowstone/create-secrets", COLLECTION / "playbooks/roles/flowstone/files/create-secrets", EXECUTABLE)
    monitoring = "usr/share/flowstone/monitoring"
    for rules in ("alerts.yml", "mirror-alerts.yml", "kafka-names.yml", "confluent-names.yml"):
        tree.add(f"{monitoring}/{rules}", HERE / "monitoring" / rules)
    for boards in ("boards.py", "mirror_board.py"):
        output(sys.executable, HERE / "monitoring" / boards, tree.root / monitoring)
    for board in (tree.root / monitoring).iterdir():
        board.chmod(PLAIN)
    docs = f"usr/share/doc/{product.name}"
    for page in sorted((REPO / "docs").iterdir()):
        tree.add(f"{docs}/{page.name}", without_source_links(page.read_text()) if page.suffix == ".md" else page)
    tree.add(f"{docs}/ARCHITECTURE.md", (REPO / "ARCHITECTURE.md").read_text().replace("](docs/", "]("))
    tree.add_compressed(f"{docs}/changelog", (REPO / "CHANGELOG.md").read_bytes())
    tree.add_compressed(f"{docs}/third-party-licences", notices.text(REPO, product.module is not None).encode())
    if product.module:
        # Byte for byte as it was built: it is never stripped.
        tree.add(f"{PRIVATE}/fips.so", product.module / "fips.so")
        tree.add(f"{PRIVATE}/install-module", HERE / "fips/install-module", EXECUTABLE)
        tree.add_compressed(f"{docs}/openssl-licence", (product.module / "LICENSE.txt").read_bytes())


def script(path: Path, **values: str) -> str:
    """A template with its values, and with the functions that all scripts share."""
    text = path.read_text()
    for name, value in ({"COMMON": (HERE / "common.sh").read_text().rstrip()} | values).items():
        text = text.replace(f"@{name}@", value)
    return text


def build_deb(tree: Tree, out: Path, control: dict[str, str], env: Mapping[str, str]) -> Path:
    """One deb of a tree, whose DEBIAN folder has all but the control file and the checksums."""
    installed = sum(path.stat().st_size for path in tree.files()) // 1024
    fields = {"Version": f"{version()}-{REVISION}", "Maintainer": maintainer(), "Installed-Size": str(installed)} | control
    tree.add("DEBIAN/control", "".join(f"{name}: {value}\n" for name, value in fields.items()))
    named = {path.relative_to(tree.root): path for path in tree.files() if "DEBIAN" not in path.parts}
    sums = [f"{hashlib.md5(path.read_bytes(), usedforsecurity=False).hexdigest()}  {name}\n" for name, path in named.items()]
    tree.add("DEBIAN/md5sums", "".join(sums))
    tree.date(int(env["SOURCE_DATE_EPOCH"]))
    deb = out / f"{control['Package']}_{version()}-{REVISION}_{control['Architecture']}.deb"
    output("dpkg-deb", "--root-owner-group", "-Zxz", f"-z{LEVEL}", "--build", tree.root, deb, env=env)
    return deb


def maintainer() -> str:
    """Who builds the package: PACKAGER, or what Git knows of whoever runs this."""
    if given := os.environ.get("PACKAGER"):
        return given
    return output("git", "log", "-1", "--format=%an <%ae>").strip()


def libraries(tree: Tree, work: Path) -> str:
    """Debian's packages with the shared libraries of the programs, in the oldest versions that do."""
    (work / "debian").mkdir(exist_ok=True)
    (work / "debian/control").write_text("Source: flowstone\n\nPackage: flowstone\nArchitecture: any\n")
    programs = [tree.root / "usr/bin" / name for name in PROGRAMS]
    return output("dpkg-shlibdeps", "-O", f"-l{DEBIAN_LIBRARIES}", *programs, cwd=work).strip().removeprefix("shlibs:Depends=")


def debs(product: Product, out: Path, work: Path, env: Mapping[str, str]) -> list[Path]:
    """The package and its debug symbols."""
    binaries, package, architecture = product.binaries, product.name, ARCHITECTURES[platform.machine()]
    tree, debug = Tree(work / "deb"), Tree(work / "deb-debug")
    ids = add_programs(tree, debug, binaries)
    add_shared_files(tree, product, work)
    tree.add("usr/share/zsh/vendor-completions/_flowstone", output(binaries / "flowstone", "completions", "zsh"))
    date = datetime.fromtimestamp(int(env["SOURCE_DATE_EPOCH"]), UTC).strftime("%a, %d %b %Y %H:%M:%S +0000")
    entry = f"{package} ({version()}-{REVISION}) stable; urgency=medium\n\n  * What is new: changelog.gz.\n\n -- {maintainer()}  {date}\n"
    tree.add_compressed(f"usr/share/doc/{package}/changelog.Debian", entry.encode())
    tree.add(f"usr/share/doc/{package}/copyright", (HERE / "deb/copyright").read_text().replace("/doc/flowstone/", f"/doc/{package}/"))
    overrides = (HERE / "deb/lintian-overrides").read_text().replace("\nflowstone:", f"\n{package}:")
    tree.add(f"usr/share/lintian/overrides/{package}", overrides + ((HERE / "fips/lintian-overrides").read_text() if product.module else ""))
    tree.add("etc/needrestart/conf.d/flowstone.conf", HERE / "deb/needrestart.conf")
    tree.add("DEBIAN/conffiles", "/etc/flowstone/server.properties\n/etc/needrestart/conf.d/flowstone.conf\n")
    for name in ("postinst", "prerm", "postrm"):
        tree.add(f"DEBIAN/{name}", script(HERE / "deb" / name, **product.steps), EXECUTABLE)
    control = {
        "Package": package,
        "Architecture": architecture,
        "Section": "net",
        "Priority": "optional",
        "Depends": f"{libraries(tree, work)}, systemd" + (", openssl (>= 3.0.0)" if product.module else ""),
        **({"Conflicts": "flowstone", "Replaces": "flowstone"} if product.module else {"Recommends": "libgssapi-krb5-2"}),
        "Description": f"{SUMMARY}\n " + product.description.replace("\n", "\n "),
    }
    symbols = {
        "Package": f"{package}-dbgsym",
        "Architecture": architecture,
        "Section": "debug",
        "Priority": "optional",
        "Auto-Built-Package": "debug-symbols",
        "Depends": f"{package} (= {version()}-{REVISION})",
        "Description": f"debug symbols for {package}",
        "Build-Ids": " ".join(ids),
    }
    (debug.root / "usr/share/doc").mkdir(parents=True)
    (debug.root / f"usr/share/doc/{package}-dbgsym").symlink_to(package)
    return [build_deb(tree, out, control, env), build_deb(debug, out, symbols, env)]


def rpms(product: Product, out: Path, work: Path, env: Mapping[str, str]) -> list[Path]:
    """The same as rpms."""
    binaries, package = product.binaries, product.name
    tree, debug = Tree(work / "rpm"), Tree(work / "rpm-debug")
    add_programs(tree, debug, binaries)
    add_shared_files(tree, product, work)
    tree.add("usr/share/zsh/site-functions/_flowstone", output(binaries / "flowstone", "completions", "zsh"))
    tree.add("usr/lib/systemd/system-preset/50-flowstone.preset", HERE / "service/flowstone.preset")
    tree.add(f"usr/share/licenses/{package}/LICENSE", REPO / "LICENSE")
    marks = {
        "etc/flowstone/server.properties": "%config(noreplace) %attr(0640, root, flowstone) ",
        "usr/share/doc/": "%doc ",
        "usr/share/licenses/": "%license ",
    }
    shared = (str(path.relative_to(tree.root)) for name in ("ansible", "flowstone") for path in sorted(tree.root.glob(f"usr/share/{name}/**")) if path.is_dir())
    own = ["etc/flowstone", *shared, f"usr/share/doc/{package}", f"usr/share/licenses/{package}"]
    listed = [f"%dir /{directory}" for directory in [*own, *([PRIVATE] if product.module else [])]]
    for path in tree.files():
        name = str(path.relative_to(tree.root))
        listed.append(next((mark for start, mark in marks.items() if name.startswith(start)), "") + f"/{name}")
    tree.date(int(env["SOURCE_DATE_EPOCH"]))
    debug.date(int(env["SOURCE_DATE_EPOCH"]))
    values = product.steps | {
        "NAME": package,
        # The module is private: it provides nothing to other packages.
        "RELATIONS": "Requires: openssl >= 3.0.0\nConflicts: flowstone\nAutoProv: no" if product.module else "",
        "VERSION": version(),
        "REVISION": REVISION,
        "PACKAGER": maintainer(),
        "DATE": datetime.fromtimestamp(int(env["SOURCE_DATE_EPOCH"]), UTC).strftime("%a %b %d %Y"),
        "DESCRIPTION": product.description,
        "SYSUSERS": (HERE / "service/flowstone.sysusers").read_text().strip(),
        "TREE": str(tree.root),
        "DEBUG_TREE": str(debug.root),
        "FILES": "\n".join(listed),
    }
    spec = work / "flowstone.spec"
    spec.write_text(script(HERE / "rpm/flowstone.spec", **values))
    macros = {
        "_topdir": str(work / "rpmbuild"),
        "_rpmdir": str(out),
        "_build_name_fmt": "%%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm",
        "_buildhost": "localhost",
        "use_source_date_epoch_as_buildtime": "1",
        "clamp_mtime_to_source_date_epoch": "1",
        "source_date_epoch_from_changelog": "0",
        "_binary_payload": f"w{LEVEL}.xzdio",
        "_build_id_links": "none",
        "debug_package": "%{nil}",
        "__os_install_post": "%{nil}",
    }
    defines = [word for name, value in macros.items() for word in ("--define", f"{name} {value}")]
    output("rpmbuild", "-bb", *defines, spec, env=env)
    architecture = platform.machine()
    return [out / f"{name}-{version()}-{REVISION}.{architecture}.rpm" for name in (package, f"{package}-debuginfo")]


def check_kind(product: Product) -> None:
    """Both builds have the same file names: a package must not get the programs of the other one."""
    for name in PROGRAMS:
        tests_module = "OSSL_PROVIDER_self_test" in output("readelf", "--dyn-syms", "--wide", product.binaries / name)
        if tests_module != (product.module is not None):
            sys.exit(f"build.py: {product.binaries / name} is of the other build, not of {product.name}: see --fips")


def keep_profile(used: Path, kept: Path) -> None:
    """Puts the programs' profile beside the packages. If they have none, the profile of an earlier build must go."""
    if used.exists():
        shutil.copyfile(used, kept)
    else:
        kept.unlink(missing_ok=True)


def main() -> None:
    """Builds all four packages, and lists them."""
    build = Path(os.environ.get("FLOWSTONE_BUILD") or REPO / "target").resolve()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binaries", type=Path, help="folder with flowstone and flowstoned; built where this is missing")
    parser.add_argument("--out", type=Path, default=build / "packages", help="folder for the packages")
    parser.add_argument("--fips", action="store_true", help="flowstone-fips, with the module of `tools/testing/clients/setup.sh fips`")
    asked = parser.parse_args()
    out = asked.out.resolve()
    work = out / "work"
    work.mkdir(parents=True, exist_ok=True)
    binaries = asked.binaries.resolve() if asked.binaries else compile_programs(build / "packages-build", asked.fips)
    product = Product(binaries, build / "tools/fips" if asked.fips else None)
    check_kind(product)
    env = os.environ | {"SOURCE_DATE_EPOCH": str(commit_time())}
    for package in [*debs(product, out, work, env), *rpms(product, out, work, env)]:
        print(f"{package}  {package.stat().st_size / 1e6:.1f} MB")
    if not asked.binaries:
        keep_profile(binaries / profile_guided.PROFILE_NAME, out / f"{product.name}_{version()}.profdata")
    shutil.rmtree(work)


if __name__ == "__main__":
    main()
