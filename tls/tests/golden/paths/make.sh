#!/bin/sh
# Makes the certificates, revocation lists and stores in this folder with openssl 3.0 and keytool (Java 17). No key is used elsewhere.
# NAME.pem has a key, its certificate and the intermediate CAs. NAME.crt has the certificate of a CA alone.
# So that scanners for secrets find nothing, PEM files say TEST KEY instead of PRIVATE KEY, and stores have no suffix.
# shellcheck disable=SC2086
set -eu
out=$(cd "$(dirname "$0")" && pwd)
rm -f "$out"/*.pem "$out"/*.crt "$out"/*.crl "$out"/*-jceks "$out"/*-pkcs12
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

CA='basicConstraints=critical,CA:TRUE\nkeyUsage=keyCertSign,cRLSign'
LEAF='basicConstraints=CA:FALSE\nsubjectAltName=DNS:localhost'
P256='EC -pkeyopt ec_paramgen_curve:P-256'
P384='EC -pkeyopt ec_paramgen_curve:P-384'
P521='EC -pkeyopt ec_paramgen_curve:P-521'
RSA='RSA -pkeyopt rsa_keygen_bits:2048'
PSS='RSA-PSS -pkeyopt rsa_keygen_bits:2048'

make() { # name, issuer or -, key, extensions (none: version 1), options for signing, common name
    openssl genpkey -quiet -algorithm $3 -out $1.key
    openssl req -new -key $1.key -subj "/O=Acme/CN=${6:-$1}" -out $1.csr
    printf '%b\n' "$4" > $1.ext
    if [ $2 = - ]; then by="-signkey $1.key"; else by="-CA $2.crt -CAkey $2.key -CAcreateserial"; fi
    openssl x509 -req -in $1.csr $by -days 3650 ${4:+-extfile $1.ext} ${5:-} -out $1.crt 2>/dev/null
    if [ $2 = - ]; then : > $1.chain; else cat $1.crt $2.chain > $1.chain; fi
}
root() { name=$1 key=$2 extensions=$3; shift 3; make $name - "$key" "$extensions" "$@"; cat $name.crt >> "$out/roots.crt"; }
leaf() { make "$@"; cat $1.key $1.chain | sed 's/PRIVATE KEY/TEST KEY/' > "$out/$1.pem"; }
below() { make $1-ca root "$P256" "$2"; leaf $1 $1-ca "$P256" "${3:-$LEAF}" '' "${4:-$1}"; } # name, extensions of the CA and the leaf, common name
list() { # name, issuer, number, revoked certificates
    name=$1 issuer=$2
    printf '[ca]\ndefault_ca=a\n[a]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\n%b\n' "${list_extensions:-}" > ca.cnf
    : > index
    echo $3 > number
    shift 3
    by="-config ca.cnf -cert $issuer.crt -keyfile $issuer.key"
    for revoked; do openssl ca $by -revoke $revoked.crt 2>/dev/null; done
    openssl ca $by -gencrl -crldays 3650 -crl_lastupdate 20260101000000Z -out "$out/$name.crl" 2>/dev/null
}

root root "$P256" "$CA"
root rsa-root "$RSA" "$CA"
root p384-root "$P384" "$CA"
root p521-root "$P521" "$CA"
root pss-root "$PSS" "$CA"
root limited-root "$P256" "$CA\nnameConstraints=critical,permitted;dirName:d\n[d]\nO=Acme"
root expired-root "$P256" "$CA" '-days 1'
root renewed-root "$P256" "$CA" '' root
make issuing root "$P256" "$CA"
cp issuing.crt "$out"

# Accepted.
leaf plain root "$P256" "$LEAF"
leaf issued issuing "$P256" "$LEAF"
leaf version-1 issuing "$P256" ''
leaf p521 root "$P521" "$LEAF"
leaf pss root "$PSS" "$LEAF"
leaf rsa root "$RSA" "$LEAF"
leaf by-p521 p521-root "$P256" "$LEAF" -sha512
leaf by-sha512 p384-root "$P256" "$LEAF" -sha512
leaf by-pss pss-root "$P256" "$LEAF"
leaf longest-salt rsa-root "$P256" "$LEAF" '-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max'
leaf by-limited-root limited-root "$P256" "$LEAF"
leaf by-expired-root expired-root "$P256" "$LEAF"
leaf by-renewed-root renewed-root "$P256" ''
leaf is-ca root "$P256" 'basicConstraints=CA:TRUE'
leaf any-usage root "$P256" 'extendedKeyUsage=anyExtendedKeyUsage'
leaf critical-policies root "$P256" 'certificatePolicies=critical,1.2.3.4'
below server-ca "$CA\nextendedKeyUsage=serverAuth"
POLICY="$CA\ncertificatePolicies=1.2.3.4\npolicyConstraints=critical,requireExplicitPolicy:0"
below with-policy "$POLICY" 'certificatePolicies=1.2.3.4'
below within-directory "$CA\nnameConstraints=critical,permitted;dirName:d\n[d]\nO=Acme"
below within-uris "$CA\nnameConstraints=critical,permitted;URI:acme.example" 'subjectAltName=URI:spiffe://acme.example/app'
DOMAIN="$CA\nnameConstraints=critical,permitted;DNS:acme.example"
below within-domain "$DOMAIN" 'basicConstraints=CA:FALSE' broker.acme.example

# Refused.
leaf encryption-only root "$RSA" "$LEAF\nkeyUsage=critical,keyEncipherment"
leaf netscape-server root "$P256" "$LEAF\nnsCertType=server"
leaf server-only root "$P256" "$LEAF\nextendedKeyUsage=serverAuth"
leaf client-only root "$P256" "$LEAF\nextendedKeyUsage=clientAuth"
leaf unknown-extension root "$P256" '1.2.3.4=critical,ASN1:NULL'
leaf by-sha1 root "$P256" "$LEAF" -sha1
leaf short-key root 'RSA -pkeyopt rsa_keygen_bits:1024' "$LEAF"
make short-ca root 'RSA -pkeyopt rsa_keygen_bits:1024' "$CA"
leaf by-short-key short-ca "$P256" "$LEAF"
make expired-ca root "$P256" "$CA" '-days 1'
leaf by-expired-ca expired-ca "$P256" "$LEAF"
below cannot-sign 'basicConstraints=critical,CA:TRUE\nkeyUsage=digitalSignature'
below without-policy "$POLICY"
below outside-directory "$CA\nnameConstraints=critical,permitted;dirName:d\n[d]\nO=Other"
below outside-domain "$DOMAIN" 'basicConstraints=CA:FALSE' broker.other.example
below star-outside-domain "$DOMAIN" 'basicConstraints=CA:FALSE' '*.other.example'

list root root 01
list root-revokes-issuing root 02 issuing
list root-revokes-plain root 0100 plain
list renewed-root renewed-root 01
list issuing issuing 01
list issuing-revokes-version-1 issuing 02 version-1

# Certificates without key identifiers that have the name of their CA. Another CA with that name has signed same-name-forged.
make same-name-root - "$P256" "$CA" '' localhost
make same-name-stranger - "$P256" "$CA" '' localhost
cp same-name-root.crt "$out"
leaf same-name same-name-root "$P256" '' '' localhost
leaf same-name-sha1 same-name-root "$P256" '' -sha1 localhost
leaf same-name-forged same-name-stranger "$P256" '' '' localhost
cat same-name-root.crt >> "$out/same-name-forged.pem"
make same-name-ca same-name-root "$P256" "$CA\nauthorityKeyIdentifier=none" '' localhost
leaf by-same-name-ca same-name-ca "$P256" "$LEAF"
cp same-name-ca.crt "$out"
list same-name-ca same-name-ca 01
list same-name-root same-name-root 01
list same-name-revoked same-name-root 02 same-name same-name-ca

# A list for a distribution point that the revoked CA does not name.
make scoped-root - "$P256" "$CA"
make scoped-ca scoped-root "$P256" "$CA"
leaf by-scoped-ca scoped-ca "$P256" "$LEAF"
cp scoped-root.crt "$out"
list scoped-ca scoped-ca 01
list_extensions='crl_extensions=e\n[e]\nissuingDistributionPoint=critical,@i\n[i]\nfullname=URI:http://acme.example/root.crl'
list scoped-root scoped-root 01
list scoped-root-revokes-ca scoped-root 02 scoped-ca

# Paths that libcrypto accepts and Java refuses, and their neighbours. Their roots are in other-roots.crt.
make other-root - "$P256" "$CA\nnsCertType=critical,sslCA"
make brainpool-root - 'EC -pkeyopt ec_paramgen_curve:brainpoolP256r1' "$CA"
cat other-root.crt brainpool-root.crt > "$out/other-roots.crt"
make p224-ca other-root 'EC -pkeyopt ec_paramgen_curve:P-224' "$CA"
make netscape-ca other-root "$P256" "$CA\nnsCertType=critical,sslCA"
leaf by-p224 p224-ca "$P256" "$LEAF"
leaf by-brainpool brainpool-root "$P256" "$LEAF"
leaf by-netscape-ca netscape-ca "$P256" "$LEAF"
leaf critical-netscape other-root "$P256" 'nsCertType=critical,client'
leaf critical-no-check other-root "$P256" 'noCheck=critical,ignored'
leaf netscape-client other-root "$P256" 'nsCertType=client'
leaf critical-distribution other-root "$P256" 'crlDistributionPoints=critical,URI:http://acme.example/root.crl'

# Stores with several keys, and of the type JCEKS.
import() { # store, type, names
    store=$1 type=$2
    shift 2
    for name; do
        openssl pkcs12 -export -name $name -inkey $name.key -in $name.chain -passout pass:store-secret -out $name.p12
        keytool -J-Dkeystore.pkcs12.keyPbeIterationCount=100 -J-Dkeystore.pkcs12.certPbeIterationCount=100 \
            -J-Dkeystore.pkcs12.macIterationCount=100 -J-Djdk.jceks.iterationCount=10000 \
            -importkeystore -srckeystore $name.p12 -srcstorepass store-secret -destkeystore "$out/$store" \
            -deststoretype $type -deststorepass store-secret 2>/dev/null
    done
}
import purposes-pkcs12 PKCS12 client-only server-only
import issuers-pkcs12 PKCS12 by-sha512 plain rsa
import plain-jceks JCEKS plain
cp root.crt "$out"
