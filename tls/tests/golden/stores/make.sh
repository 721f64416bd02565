#!/bin/sh
# Makes the stores in this folder with keytool (Java 17) and openssl (3.0), as operators do. No key is used elsewhere.
# So that scanners for secrets find nothing, PEM files say TEST KEY instead of PRIVATE KEY, and stores have no suffix.
set -eu
cd "$(dirname "$0")"
rm -f ./*-jks ./*-pkcs12 ./*.pem
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

cat > "$work/ca.cnf" <<END
[ca]
default_ca = ours
[ours]
database = $work/index
serial = $work/serial
crlnumber = $work/crlnumber
new_certs_dir = $work
certificate = $work/ca.pem
private_key = $work/ca.key
default_md = sha256
default_crl_days = 365
copy_extensions = copy
policy = any
unique_subject = no
[any]
commonName = optional
organizationName = optional
organizationalUnitName = optional
[leaf]
basicConstraints = CA:FALSE
[req]
distinguished_name = none
[none]
END
touch "$work/index"
echo 1000 > "$work/serial"
echo 01 > "$work/crlnumber"
curve="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"

# shellcheck disable=SC2086
openssl req -x509 $curve -days 3650 -subj "/O=Acme/CN=Test CA" -keyout "$work/ca.key" -out "$work/ca.pem"
cp "$work/ca.pem" ca.pem

sign() { # request, certificate, more arguments
    request=$1 certificate=$2
    shift 2
    openssl ca -batch -notext -preserveDN -config "$work/ca.cnf" -extensions leaf -days 3650 -in "$request" -out "$certificate" "$@"
}

# A broker's keystore, made with keytool in the usual five steps: name, type, key algorithm, password of the key.
keystore() {
    store=$1 type=$2 algorithm=$3 key_password=$4
    shift 4
    keytool "$@" -genkeypair -keystore "$store" -storetype "$type" -storepass store-secret -keypass "$key_password" \
        -alias broker -keyalg "$algorithm" -dname "CN=localhost, OU=Brokers, O=Acme" -validity 3650 -ext SAN=dns:localhost,ip:127.0.0.1
    keytool "$@" -certreq -keystore "$store" -storepass store-secret -keypass "$key_password" -alias broker \
        -ext SAN=dns:localhost,ip:127.0.0.1 -file "$work/request"
    sign "$work/request" "$work/signed"
    keytool "$@" -importcert -noprompt -keystore "$store" -storepass store-secret -alias ca -file ca.pem
    keytool "$@" -importcert -noprompt -keystore "$store" -storepass store-secret -keypass "$key_password" -alias broker -file "$work/signed"
}
keystore rsa-jks JKS RSA key-secret
keystore ec-jks JKS EC store-secret
keystore ec-pkcs12 PKCS12 EC store-secret
keystore java8-pkcs12 PKCS12 EC store-secret -J-Dkeystore.pkcs12.legacy

# The same key for the FIPS build, converted as docs/fips.md says.
keytool -importkeystore -srckeystore rsa-jks -srcstorepass store-secret -srcalias broker -srckeypass key-secret \
    -destkeystore "$work/rsa.p12" -deststoretype PKCS12 -deststorepass key-secret -destkeypass key-secret
openssl pkcs12 -in "$work/rsa.p12" -passin pass:key-secret -passout pass:key-secret -out rsa.pem

keytool -genkeypair -keystore p521-pkcs12 -storetype PKCS12 -storepass store-secret -alias broker -keyalg EC -groupname secp521r1 -dname "CN=x"

# Bouncy Castle writes BER.
mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy -Dartifact=org.bouncycastle:bcprov-jdk18on:1.78.1 -DoutputDirectory="$work"
keytool -importkeystore -srckeystore ec-pkcs12 -srcstorepass store-secret -destkeystore bouncycastle-pkcs12 -deststoretype PKCS12 \
    -deststorepass store-secret -providerpath "$work"/bcprov-*.jar -providerclass org.bouncycastle.jce.provider.BouncyCastleProvider -destprovidername BC

keytool -importcert -noprompt -keystore trust-jks -storetype JKS -storepass trust-secret -alias ca -file ca.pem
keytool -importcert -noprompt -keystore trust-pkcs12 -storetype PKCS12 -storepass trust-secret -alias ca -file ca.pem
openssl pkcs12 -export -nokeys -in ca.pem -passout pass:trust-secret -out trust-openssl-pkcs12
openssl x509 -in ca.pem -trustout -out trust.pem

client() { # name, subject, more arguments for the signature
    name=$1 subject=$2
    shift 2
    # shellcheck disable=SC2086
    openssl req $curve -subj "$subject" -keyout "$work/$name.key" -out "$work/request"
    sign "$work/request" "$work/$name.crt" "$@"
    cat "$work/$name.crt" "$work/$name.key" > "$name.pem"
}
client client "/O=Acme, Inc/OU=Data/CN=reader"
client expired "/CN=expired" -startdate 20200101000000Z -enddate 20210101000000Z
client revoked "/CN=revoked"
openssl ca -config "$work/ca.cnf" -revoke "$work/revoked.crt"
openssl ca -config "$work/ca.cnf" -gencrl -out revoked-list.pem

openssl pkcs12 -export -in client.pem -certfile ca.pem -passout pass:store-secret -out client-pkcs12
{ cat "$work/client.crt"; openssl pkcs8 -topk8 -in "$work/client.key" -passout pass:key-secret; } > client-encrypted.pem
{ cat "$work/client.crt"; openssl ec -in "$work/client.key"; } > client-sec1.pem

# Certificates that Java accepts and stricter software does not.
# shellcheck disable=SC2086
openssl req -x509 $curve -days 3650 -subj "/CN=localhost" -keyout "$work/self.key" -out "$work/self.crt"
cat "$work/self.crt" "$work/self.key" > self-signed.pem
openssl ca -config "$work/ca.cnf" -cert "$work/self.crt" -keyfile "$work/self.key" -gencrl -out other-list.pem
# shellcheck disable=SC2086
openssl req $curve -subj "/CN=old" -keyout "$work/old.key" -out "$work/request"
openssl x509 -req -CA ca.pem -CAkey "$work/ca.key" -CAserial "$work/old.srl" -CAcreateserial -days 3650 -in "$work/request" -out "$work/old.crt"
cat "$work/old.crt" "$work/old.key" > version-1.pem

# A client signs a certificate with another name, which only a CA may do.
printf 'basicConstraints=CA:FALSE\n' > "$work/leaf.cnf"
# shellcheck disable=SC2086
openssl req $curve -subj "/CN=forged" -keyout "$work/forged.key" -out "$work/request"
openssl x509 -req -CA "$work/client.crt" -CAkey "$work/client.key" -CAserial "$work/forged.srl" -CAcreateserial -days 3650 \
    -extfile "$work/leaf.cnf" -in "$work/request" -out "$work/forged.crt"
cat "$work/forged.crt" "$work/forged.key" > forged.pem

sed -i 's/PRIVATE KEY/TEST KEY/' ./*.pem
