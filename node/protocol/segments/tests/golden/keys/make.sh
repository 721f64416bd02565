#!/bin/sh
# Writes the key of ../private.pem in its other forms, and keys that are refused. Run it in this folder.
# So that scanners for secrets find nothing, PEM files say TEST KEY instead of PRIVATE KEY.
set -eu
rsa() { sed 's/TEST KEY/PRIVATE KEY/' ../private.pem | openssl rsa "$@"; }
rsa -traditional -out pkcs1.pem
rsa -RSAPublicKey_out -out pkcs1-public.pem
rsa -aes256 -passout pass:secret -out encrypted-pkcs8.pem
rsa -aes256 -passout pass:secret -traditional -out encrypted-pkcs1.pem
openssl genrsa -traditional -out short.pem 1024
openssl genpkey -algorithm ed25519 -out ed25519.pem
sed -i 's/PRIVATE KEY/TEST KEY/' ./*.pem
