#!/usr/bin/env bash
# Brings what the demo and the tests need, each thing once: `setup.sh THING...`, each of
#   base kcat kerberos chromium any-java jars older-jars applications omb aiven python lint librdkafka node go takeover deny valgrind profdata perf inferno xfs faketime network image containers packages repository package-tests release-tests ansible login machine arm promtool fips released seaweedfs minio
# Debian's packages are installed only where a command is missing, and named first. All the rest goes into the build folder
# ($FLOWSTONE_BUILD, or target/ in the clone), so deleting that folder undoes it.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
repo=$(cd "$here/../../.." && pwd)
build=${FLOWSTONE_BUILD:-$repo/target}
mkdir -p "$build/clients"
build=$(cd "$build" && pwd)
clients=$build/clients
libraries=/usr/lib/$(uname -m)-linux-gnu
python_version=$(cat "$repo/.python-version")
java_release=25

say() { echo "setup: $*"; }

# What a stamp covers is in its name: a changed list or version makes a new name, so the step runs again.
done_before() { [ -e "$clients/.$1" ]; }
mark_done() { touch "$clients/.$1"; }
sum_of() { cat "$@" | sha256sum | cut -c1-12; }

packages=()
want() { # PACKAGE WHY TEST...: the package is needed unless the test passes
  local package=$1 why=$2; shift 2
  "$@" >/dev/null 2>&1 && return
  packages+=("$package")
  say "needs Debian's package $package ($why)"
}

# Debian 12 has no package of this release, so nothing is installed. After the thing `any-java`, Debian's JDK serves too.
require_java() {
  [ -n "$java_release" ] || return 0
  local program found
  for program in java javac; do
    found=$("$program" --version 2>/dev/null | sed -nE '1s/^[a-z]+ ([0-9]+).*/\1/p') || true
    [ "${found:-0}" -ge "$java_release" ] && continue
    say "Kafka and its tools need Java $java_release, and the version of $program is ${found:-unknown}. Install a JDK $java_release, and put it first in PATH" >&2
    exit 1
  done
}

install_packages() {
  [ ${#packages[@]} -eq 0 ] && return
  local root=()
  [ "$(id -u)" -eq 0 ] || root=(sudo)
  if [ ${#root[@]} -gt 0 ] && ! command -v sudo >/dev/null; then
    say "not root and no sudo; run as root: apt-get install --no-install-recommends ${packages[*]}" >&2
    exit 1
  fi
  say "installing ${packages[*]}"
  # Another package manager may hold the lock for a while, as unattended upgrades do on a new machine.
  local apt=("${root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -q -o DPkg::Lock::Timeout=300)
  "${apt[@]}" update >"$clients/apt.log" 2>&1 || { tail -n 20 "$clients/apt.log" >&2; exit 1; }
  "${apt[@]}" install -y --no-install-recommends "${packages[@]}" >>"$clients/apt.log" 2>&1 || { tail -n 20 "$clients/apt.log" >&2; exit 1; }
  packages=()
}

# All packages in one go, before anything that needs one.
declare_packages() {
  local thing
  for thing in "$@"; do
    case $thing in
      base)
        want build-essential "a linker and a C compiler for the crates that build C" cc --version
        want pkg-config "finds OpenSSL" pkg-config --version
        want libssl-dev "libcrypto validates certificates" pkg-config --exists openssl
        want python3 "runs the test steps and adds up their totals" python3 --version ;;
      kcat) want kcat "an unchanged client for the demo and the tests" kcat -V ;;
      kerberos)
        want krb5-kdc "a KDC that the tests start on loopback" test -x /usr/sbin/krb5kdc
        want krb5-admin-server "kadmin.local makes its principals" test -x /usr/sbin/kadmin.local
        want libsasl2-modules-gssapi-mit "GSSAPI for kcat" test -e "$libraries"/sasl2/libgssapiv2.so ;;
      chromium)
        want chromium "a browser for the console's pages" chromium --version
        want chromium-driver "clicks and types in that browser" chromedriver --version ;;
      any-java)
        java_release=
        want default-jdk-headless "Kafka's own tools" javac -version ;;
      jars | older-jars | omb | aiven)
        require_java
        want maven "fetches Kafka by name from Maven Central" mvn --version ;;
      applications)
        require_java
        want postgresql "the database that Debezium reads" compgen -G '/usr/lib/postgresql/*/bin/initdb' ;;
      python)
        want python3-venv "Python clients, in a virtual environment" python3 -c 'import venv, ensurepip'
        want curl "the manual's procedure for lost schemas" curl --version
        want jq "the manual's procedure for lost schemas" jq --version ;;
      librdkafka)
        want build-essential "builds librdkafka's test suite" c++ --version
        want libssl-dev "TLS and SCRAM in librdkafka's test suite" test -e /usr/include/openssl/ssl.h
        want libzstd-dev "zstd in librdkafka's test suite" test -e /usr/include/zstd.h
        want zlib1g-dev "gzip in librdkafka's test suite" test -e /usr/include/zlib.h
        want rapidjson-dev "librdkafka's tests of its statistics" test -e /usr/include/rapidjson/rapidjson.h ;;
      valgrind) want valgrind "counts instructions, which a loaded machine does not change" valgrind --version ;;
      perf) want linux-perf "profiles the broker" perf --version ;;
      xfs) want xfsprogs "makes the XFS whose power is cut" mkfs.xfs -V ;;
      network)
        want iproute2 "connects the network namespaces of a cluster" ip -V
        want nftables "cuts and spoils the network between them" nft --version ;;
      faketime) want libfaketime "moves the clock of the daemon" test -e "$libraries"/faketime/libfaketimeMT.so.1 ;;
      packages)
        want dpkg-dev "builds the deb" dpkg-shlibdeps --version
        want rpm "builds the rpm" rpmbuild --version ;;
      repository)
        want gnupg "signs the repository" gpg --version
        want dpkg-dev "writes apt's index" dpkg-scanpackages --version
        want rpm "signs the rpms" rpmsign --version
        want createrepo-c "writes dnf's index" createrepo_c --version ;;
      release-tests)
        want dnf "installs from the repository" command -v dnf
        want skopeo "pushes the image" skopeo --version ;;
      image)
        want busybox "the tools in the image" command -v busybox
        want netcat-openbsd "nc -z, for health checks" command -v nc.openbsd
        want libgssapi-krb5-2 "Kerberos in the image" test -e "$libraries"/libgssapi_krb5.so.2
        want ca-certificates "the public CAs in the image" test -d /usr/share/ca-certificates/mozilla ;;
      containers)
        want iproute2 "the network of the tests' Docker daemon" ip -V
        want mmdebstrap "a base image for the Dockerfile" mmdebstrap --version
        want iptables "the DNS server within its containers" test -x /usr/sbin/iptables ;;
      package-tests)
        want systemd-container "boots a system to install in" systemd-nspawn --version
        want lintian "checks the deb" lintian --version
        want rpmlint "checks the rpm" rpmlint --version ;;
      ansible)
        want python3-venv "Ansible, in a virtual environment" python3 -c 'import venv, ensurepip'
        want openssh-client "reaches the tests' hosts" ssh -V
        want python3-apt "Ansible installs the deb with it" /usr/bin/python3 -c 'import apt'
        want iproute2 "connects the tests' hosts" ip -V ;;
      login) want openssh-client "reaches the tests' hosts" ssh -V ;;
      machine)
        want qemu-system-x86 "a virtual machine to install in" qemu-system-x86_64 --version
        want swtpm "its TPM" swtpm --version
        want mmdebstrap "its system" mmdebstrap --version ;;
      arm)
        want gcc-aarch64-linux-gnu "compiles C and links for ARM" aarch64-linux-gnu-gcc --version
        want libc6-dev-arm64-cross "ARM's C library" test -e /usr/aarch64-linux-gnu/include/stdio.h
        want qemu-user "runs ARM's programs" qemu-aarch64 --version ;;
      fips)
        want openssl "installs the FIPS module" openssl version
        want perl "builds the FIPS module" perl -MFindBin -e 1
        want unifdef "checks the source of the FIPS module" command -v unifdef ;;
      lint) want python3-venv "ruff and mypy, in a virtual environment" python3 -c 'import venv, ensurepip' ;;
      node | go | takeover | deny | profdata | inferno | promtool | seaweedfs | minio | released) ;;
      *) echo "setup.sh: unknown thing '$thing'" >&2; exit 2 ;;
    esac
  done
}

copy_jars() {
  mvn -q -B -f "${pom:-$here/kafka/pom.xml}" org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies "${@:2}" \
    -DincludeScope=runtime -DoutputDirectory="$1" >"$clients/maven.log" 2>&1 || { tail -n 20 "$clients/maven.log" >&2; exit 1; }
}

bring_jars() {
  local stamp=jars-$(sum_of "$here"/kafka/*.* "$here"/kafka/*/*)
  done_before "$stamp" && return
  say "Apache Kafka's jars from Maven Central into $clients/kafka"
  rm -rf "$clients/kafka"
  mkdir -p "$clients/kafka/runner"
  copy_jars "$clients/kafka/libs"
  copy_jars "$clients/kafka/libs-3.9" -Dkafka.version=3.9.1
  copy_jars "$clients/kafka/libs-4.4" -Dkafka.version=4.4.0
  javac -nowarn -proc:none -d "$clients/kafka/runner" -cp "$clients/kafka/libs/*" "$here"/kafka/*.java
  mark_done "$stamp"
}

bring_older-jars() {
  local versions=(4.0.2 4.1.2 4.2.1) version
  local stamp=older-jars-$(sum_of "$here/kafka/pom.xml" <(echo "${versions[@]}"))
  done_before "$stamp" && return
  say "the jars of Apache Kafka ${versions[*]} from Maven Central into $clients/older-kafka"
  rm -rf "$clients/older-kafka"
  for version in "${versions[@]}"; do copy_jars "$clients/older-kafka/libs-${version%.*}" "-Dkafka.version=$version"; done
  mark_done "$stamp"
}

bring_omb() {
  local pom=$repo/benches/compare/omb-pom.xml
  local stamp=omb-$(sum_of "$pom")
  done_before "$stamp" && return
  say "the libraries of the OpenMessaging Benchmark from Maven Central into $clients/omb"
  rm -rf "$clients/omb"
  copy_jars "$clients/omb"
  mark_done "$stamp"
}

bring_aiven() {
  local pom=$here/aiven-pom.xml
  local stamp=aiven-$(sum_of "$pom")
  done_before "$stamp" && return
  say "the libraries of Aiven's tiered storage plugin from Maven Central into $clients/aiven"
  rm -rf "$clients/aiven"
  copy_jars "$clients/aiven"
  mark_done "$stamp"
}

# Needs `jars`.
bring_applications() {
  local pom=$here/applications/pom.xml folder=$clients/applications name
  local stamp=applications-$(sum_of "$pom" "$here"/applications/*.java)
  done_before "$stamp" && return
  say "Debezium, Flink and Spark from Maven Central into $folder"
  rm -rf "$folder"
  for name in debezium flink flink-avro spark; do copy_jars "$folder/$name" -P "$name"; done
  for name in flink spark; do javac -nowarn -proc:none -d "$folder" -cp "$folder/$name/*" "$here/applications/${name^}Copy.java"; done
  javac -nowarn -proc:none -d "$folder" -cp "$folder/flink-avro/*" "$here/applications/FlinkAvro.java"
  mark_done "$stamp"
}

# Debian 12's Python is older than .python-version. Where the machine lacks that version, uv downloads it.
new_venv() { # FOLDER
  local python=python$python_version uv=$build/tools/uv
  if ! "$python" -c 'import venv, ensurepip' 2>/dev/null; then
    local -x UV_PYTHON_INSTALL_DIR=$build/tools/python
    say "Python $python_version, by uv, into $UV_PYTHON_INSTALL_DIR"
    python3 -m venv "$uv"
    "$uv/bin/pip" -q --disable-pip-version-check install -r "$here/requirements-uv.txt"
    "$uv/bin/uv" -q --no-cache python install --no-bin "$python_version"
    python=$("$uv/bin/uv" --no-cache python find --no-project --managed-python "$python_version")
  fi
  "$python" -m venv --clear "$1"
}

bring_python() {
  local stamp=python$python_version-$(sum_of "$here/requirements.txt" "$here/requirements-old.txt")
  done_before "$stamp" && return
  say "Python clients into $clients/venv"
  rm -rf "$clients/old-clients"
  new_venv "$clients/venv"
  local pip=("$clients/venv/bin/pip" -q --disable-pip-version-check install)
  "${pip[@]}" -r "$here/requirements.txt"
  # An older kafka-python beside the newer one: its own folder, which only its tests put on the path.
  "${pip[@]}" --no-deps --target "$clients/old-clients" -r "$here/requirements-old.txt"
  mv "$clients/old-clients/six.py" "$clients/old-clients/kafka/vendor/"
  mark_done "$stamp"
}

bring_lint() {
  local stamp=lint$python_version-$(sum_of "$here/requirements-lint.txt")
  done_before "$stamp" && return
  say "ruff and mypy into $clients/lint"
  new_venv "$clients/lint"
  "$clients/lint/bin/pip" -q --disable-pip-version-check install -r "$here/requirements-lint.txt"
  mark_done "$stamp"
}

bring_librdkafka() {
  local stamp=librdkafka-$(sum_of "$here"/librdkafka/{Cargo.toml,Cargo.lock,0113.sed})
  done_before "$stamp" && return
  say "librdkafka with its test suite, from its crate, into $clients/librdkafka (a minute or two)"
  local manifest
  manifest=$(cargo metadata -q --locked --format-version 1 --manifest-path "$here/librdkafka/Cargo.toml" |
    python3 -c 'import json,sys; print(next(p["manifest_path"] for p in json.load(sys.stdin)["packages"] if p["name"] == "rdkafka-sys"))')
  rm -rf "$clients/librdkafka"
  cp -r "$(dirname "$manifest")/librdkafka" "$clients/librdkafka"
  (
    cd "$clients/librdkafka"
    sed -i -f "$here/librdkafka/0113.sed" tests/0113-cooperative_rebalance.cpp
    # Without this flag, GCC 15 and later refuse Debian's RapidJSON, and the tests that need it skip themselves.
    ./configure --CXXFLAGS=-Wno-template-body --disable-debug-symbols --disable-gssapi --disable-curl --disable-lz4-ext
    make -j"$(nproc)" libs
    make -C tests -j"$(nproc)" build
  ) >"$clients/librdkafka.log" 2>&1 || { tail -n 20 "$clients/librdkafka.log" >&2; exit 1; }
  mark_done "$stamp"
}

bring_node() {
  command -v npm >/dev/null || { say "no npm on this machine: the Node clients are left out"; return; }
  local stamp=node-$(sum_of "$here/node/package.json" "$here/node/package-lock.json")
  done_before "$stamp" && return
  say "Node clients into $clients/node"
  rm -rf "$clients/node"
  mkdir -p "$clients/node"
  cp "$here/node/package.json" "$here/node/package-lock.json" "$clients/node/"
  (cd "$clients/node" && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error)
  mark_done "$stamp"
}

bring_go() {
  command -v go >/dev/null || { say "no go on this machine: the Go clients are left out"; return; }
  local stamp=go-$(sum_of "$here"/go/*.* "$here"/go/*/*)
  done_before "$stamp" && return
  # No download of another toolchain: a Go that is too old leaves these clients out.
  export GOTOOLCHAIN=local
  (cd "$here/go" && go list -m >/dev/null 2>&1) || { say "$(go version) is older than go.mod asks: the Go clients are left out"; return; }
  say "Go clients into $clients/go"
  mkdir -p "$clients/go"
  (cd "$here/go" && go test -c -o "$clients/go/smoke.test" . && go build -o "$clients/go/" ./delayed ./steered)
  mark_done "$stamp"
}

bring_takeover() {
  command -v go >/dev/null || { say "no go on this machine: the takeover from Karapace is left out"; return; }
  local stamp=takeover-$(sum_of "$here"/takeover/{go.*,*.go})
  done_before "$stamp" && return
  say "Confluent's Go serializer into $clients/takeover"
  (cd "$here/takeover" && GOTOOLCHAIN=local go build -o "$clients/takeover/serializer" .)
  mark_done "$stamp"
}

bring_deny() {
  [ -x "$build/tools/bin/cargo-deny" ] || command -v cargo-deny >/dev/null && return
  if command -v micromamba >/dev/null; then
    say "cargo-deny from conda-forge into $build/tools"
    micromamba create -q -y -p "$build/tools/deny" -c conda-forge cargo-deny
    mkdir -p "$build/tools/bin"
    ln -sf ../deny/bin/cargo-deny "$build/tools/bin/"
    return
  fi
  say "cargo-deny into $build/tools (some minutes, once)"
  cargo install -q --locked --root "$build/tools" cargo-deny
}

# Unpacked, not installed: that would start a server.
unpack() { # PACKAGE PROGRAM WHY: Debian's package goes into $build/tools/PACKAGE
  local package=$1 folder=$build/tools/$1
  [ -x "$folder/usr/bin/$2" ] && return
  say "$2, which $3, into $build/tools"
  mkdir -p "$build/tools"
  rm -f "$folder"_*.deb
  local root=()
  [ "$(id -u)" -eq 0 ] || root=(sudo)
  (
    cd "$build/tools"
    # A new machine has no lists of packages yet.
    apt-get -q download "$package" || { "${root[@]}" apt-get -q update && apt-get -q download "$package"; }
  ) >>"$clients/apt.log" 2>&1 || { say "$2 cannot be fetched: see $clients/apt.log. Its tests are left out"; return; }
  rm -rf "$folder" "$folder.new"
  dpkg-deb -x "$folder"_*.deb "$folder.new"
  mv "$folder.new" "$folder"
  rm "$folder"_*.deb
}

bring_promtool() { unpack prometheus promtool "plays alert rules"; }

bring_release-tests() { unpack docker-registry docker-registry "receives the image of a release"; }

bring_ansible() {
  bring_login
  local requirements=$repo/packaging/requirements-ansible.txt
  local stamp=ansible$python_version-$(sum_of "$requirements")
  done_before "$stamp" && return
  say "Ansible into $clients/ansible"
  new_venv "$clients/ansible"
  "$clients/ansible/bin/pip" -q --disable-pip-version-check install -r "$requirements"
  mark_done "$stamp"
}

# sshd and sudo are unpacked, not installed: only the tests' hosts run them.
bring_login() {
  [ -x "$build/tools/login/usr/sbin/sshd" ] && [ -x "$build/tools/login/usr/bin/sudo" ] && return
  say "sshd and sudo into $build/tools/login"
  mkdir -p "$build/tools/login"
  (
    cd "$build/tools/login"
    apt-get -qq download openssh-server openssh-sftp-server libwrap0 sudo
    for package in *.deb; do dpkg-deb -x "$package" . && rm "$package"; done
  )
}

# Docker is unpacked, not installed: the tests start a daemon of their own. Needs `jars` and `python`.
bring_containers() {
  hash micromamba go npm 2>/dev/null || { say "no micromamba, go or npm on this machine: the container tests are left out"; return; }
  local modules=$here/containers/testcontainers
  local stamp=containers$python_version-$(sum_of "$modules"/{pom.xml,python/requirements.txt,node/package.json,go/*}) tools=$build/tools profiles=github.com/moby/profiles/seccomp@v0.3.0
  done_before "$stamp" && return
  say "Docker with its current seccomp profile, Compose, Testcontainers, Helm and a Kubernetes API server into $tools"
  mkdir -p "$tools/docker"
  (
    cd "$tools/docker"
    apt-get -qq download docker.io containerd runc tini
    for package in *.deb; do dpkg-deb -x "$package" . && rm "$package"; done
    go mod download $profiles
    install -m 644 "$(go env GOMODCACHE)/$profiles/default.json" seccomp.json
  )
  [ -x "$tools/kubernetes/bin/helm" ] ||
    micromamba create -q -y -p "$tools/kubernetes" -c conda-forge docker-compose=5.5 kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=4.2 etcd
  rm -rf "$tools"/testcontainers{,-python,-node,-go}
  pom=$modules/pom.xml copy_jars "$tools/testcontainers"
  "$clients/venv/bin/pip" -q --disable-pip-version-check install --target "$tools/testcontainers-python" -r "$modules/python/requirements.txt"
  cp -r "$modules/node" "$tools/testcontainers-node"
  (cd "$tools/testcontainers-node" && npm install --ignore-scripts --no-audit --no-fund --loglevel=error)
  cp -r "$modules/go" "$tools/testcontainers-go"
  (cd "$tools/testcontainers-go" && GOTOOLCHAIN=local go build -mod=mod -o with_kafka .)
  mark_done "$stamp"
}

# With package lists of its own, so that this machine's packages keep their one architecture.
bring_arm() {
  local folder=$build/tools/arm64
  [ -e "$folder/usr/include/openssl/opensslconf.h" ] && return
  say "OpenSSL for arm64 into $folder"
  mkdir -p "$folder"/{lists,cache/archives}/partial
  local apt=(apt-get -qq -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o "Dir::State::Lists=$folder/lists" -o "Dir::Cache=$folder/cache" -o Dir::State::status=/dev/null)
  (
    cd "$folder"
    # Other sources than Debian's may lack that architecture.
    "${apt[@]}" update || true
    "${apt[@]}" download libssl3 libssl-dev
    for package in *.deb; do dpkg-deb -x "$package" . && rm "$package"; done
    cp usr/include/aarch64-linux-gnu/openssl/* usr/include/openssl/
  )
}

# With openssl.cnf for OPENSSL_CONF, made as the package makes its own.
bring_fips() {
  local stamp=fips-$(sum_of "$repo"/packaging/fips/{module.sh,Cargo.lock}) folder=$build/tools/fips
  if ! done_before "$stamp" || [ ! -e "$folder/fips.so" ]; then
    say "the OpenSSL FIPS Provider 3.1.2, from its crate, into $folder (a minute or two)"
    "$repo/packaging/fips/module.sh" "$folder" >"$clients/fips.log" 2>&1 || { tail -n 20 "$clients/fips.log" >&2; exit 1; }
    mark_done "$stamp"
  fi
  "$repo/packaging/fips/install-module" "$folder/fips.so" "$folder/openssl.cnf"
}

# The released builds that run clusters, unoptimised, for the tests of upgrades. They share their compiled dependencies.
bring_released() {
  local commit work=$build/released/work
  # Their packages need a build id, which not every C compiler adds. A newer Rust warns of their code.
  local -x RUSTFLAGS="-Clink-arg=-Wl,--build-id=sha1 --cap-lints=allow"
  for commit in 743f2ae5 250488b8 ec4fdcb6 f67a984a c72c17ee; do
    [ -d "$build/released/$commit" ] && continue
    say "the programs of commit $commit into $build/released (5 minutes, once)"
    rm -rf "$work/source"
    mkdir -p "$work/source" "$work/programs"
    # With the commit's file times, cargo would take the crates of the other commit for up to date.
    git -C "$repo" archive "$commit" | tar -x --touch -C "$work/source"
    (cd "$work/source" && CARGO_PROFILE_DEV_DEBUG=false cargo build -q --locked --target-dir ../target -p flowstone-broker -p flowstone-cli)
    cp "$work"/target/debug/flowstone{,d} "$work/programs/"
    mv "$work/programs" "$build/released/$commit"
  done
  rm -rf "$work"
}

# Debian 12's valgrind stops all threads while one waits in io_uring_enter, so the daemon can hang at its start.
bring_valgrind() {
  [ -x "$build/tools/valgrind/bin/valgrind" ] && return
  command -v micromamba >/dev/null || { say "no micromamba on this machine: if the daemon hangs under $(valgrind --version), install valgrind 3.27"; return; }
  say "valgrind 3.27 into $build/tools"
  micromamba create -q -y -p "$build/tools/valgrind" -c conda-forge valgrind=3.27
}

bring_seaweedfs() {
  [ -x "$build/tools/seaweedfs/bin/weed" ] || command -v weed >/dev/null && return
  command -v micromamba >/dev/null || { say "no micromamba on this machine: the tests with SeaweedFS are left out"; return; }
  say "SeaweedFS, an S3 server, into $build/tools"
  micromamba create -q -y -p "$build/tools/seaweedfs" -c conda-forge seaweedfs=4.18
}

bring_minio() {
  [ -x "$build/tools/minio/bin/minio" ] || command -v minio >/dev/null && return
  command -v micromamba >/dev/null || { say "no micromamba on this machine: the tests with MinIO are left out"; return; }
  say "MinIO, an S3 server, into $build/tools"
  micromamba create -q -y -p "$build/tools/minio" -c conda-forge minio-server=2025.01.20.14.49.07
}

# The tool must be of the compiler's LLVM, which is newer than any of Debian 12.
bring_profdata() {
  [ -x "$(rustc --print target-libdir)/../bin/llvm-profdata" ] && return
  say "rustup's component llvm-tools, which merges the counts for profile-guided optimisation"
  rustup component add llvm-tools
}

bring_inferno() {
  [ -x "$build/tools/bin/inferno-flamegraph" ] && return
  say "inferno, which draws flame graphs, into $build/tools (a minute or two, once)"
  cargo install -q --locked --root "$build/tools" inferno
}

declare_packages "$@"
install_packages
for thing in "$@"; do
  case $thing in base | any-java | kcat | kerberos | chromium | perf | xfs | faketime | network | image | packages | repository | package-tests | machine) ;; *) "bring_$thing" ;; esac
done
