#!/usr/bin/env bash
# Builds the OpenSSL FIPS Provider 3.1.2 from its unchanged source: `module.sh FOLDER` leaves fips.so and LICENSE.txt there.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$1"
out=$(cd "$1" && pwd)
# Of providers/fips-sources.checksums, the list of the module's source files in OpenSSL 3.1.2.
list_sum=89f749c416427df81cbc7fed9e9bfebb65bb201ae4a383b647cc5d774ced0129

manifest=$(cargo metadata -q --locked --format-version 1 --manifest-path "$here/Cargo.toml" |
  python3 -c 'import json,sys; print(next(p["manifest_path"] for p in json.load(sys.stdin)["packages"] if p["name"] == "openssl-src"))')
rm -rf "$out/source"
cp -r "$(dirname "$manifest")/openssl" "$out/source"
cd "$out/source"

echo "$list_sum  providers/fips-sources.checksums" | sha256sum --check
chmod +x util/lang-compress.pl
cut -c67- providers/fips-sources.checksums | xargs sh util/fips-checksums.sh | diff providers/fips-sources.checksums -
echo "$(wc -l <providers/fips-sources.checksums) source files match their checksums"

perl Configure enable-fips
make build_generated
make -j"$(nproc)" providers/fips.so
cp providers/fips.so LICENSE.txt "$out"
cd "$out"
rm -rf source
